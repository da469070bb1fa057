/** The handler secret, which can come from a file that changes. */

import { readFileSync } from 'node:fs'
import process from 'node:process'

import { parseSecret } from './signature.js'

const RELOAD_MS = 1000
const KEY_BYTES_MIN = 16

/** One secret, or two on separate lines. */
export class Secret {
  #keys: Uint8Array[]
  #readAt = performance.now()
  #fault: string | undefined

  constructor(text: string, private readonly file?: string) {
    this.#keys = keysOf(text)
  }

  /** Returns the given secret, or else the one that the environment specifies. */
  static configured(given: string | undefined): Secret | undefined {
    const text = given ?? (process.env['BOTMESH_HANDLER_SECRET'] || undefined)
    if (text !== undefined) return new Secret(text)
    const file = process.env['BOTMESH_HANDLER_SECRET_FILE']
    return file ? new Secret(read(file), file) : undefined
  }

  /** Returns the current keys. If the file has become invalid, the previous ones remain. */
  keys(): readonly Uint8Array[] {
    if (this.file !== undefined && performance.now() - this.#readAt >= RELOAD_MS) {
      this.#readAt = performance.now()
      try {
        this.#keys = keysOf(read(this.file))
        this.#fault = undefined
      } catch (error) {
        const { message } = error as Error
        if (message !== this.#fault) {
          console.error(`botmesh: still using the previous handler secret: ${message}`)
        }
        this.#fault = message
      }
    }
    return this.#keys
  }
}

function read(file: string): string {
  let text: string
  try {
    text = readFileSync(file, 'utf8')
  } catch (error) {
    const { code } = error as { code?: string }
    throw new TypeError(
      `cannot read BOTMESH_HANDLER_SECRET_FILE (${code}): check its path and mode`,
    )
  }
  if (linesOf(text).length <= 2) return text
  throw new TypeError('BOTMESH_HANDLER_SECRET_FILE has more than two lines: remove the oldest')
}

function linesOf(text: string): string[] {
  return text.split('\n').filter((line) => line.trim() !== '')
}

function keysOf(text: string): Uint8Array[] {
  if (linesOf(text).length !== 2) return [parseSecret(text)]
  // An older node reads both lines as one secret, whose last line may be easy to guess.
  const keys = linesOf(text).map(parseSecret).filter((key) => key.length >= KEY_BYTES_MIN)
  return text.trim().startsWith('whsec_') ? keys : [...keys, parseSecret(text)]
}
