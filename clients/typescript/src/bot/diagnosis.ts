/** Finds out whether an error reports an outage, and which line of the bot has thrown it. */

import {
  describe,
  NoRetryError,
  OperationError,
  RetryAfterError,
  ServiceDownError,
} from './errors.js'
import type { ErrorClass } from './failure.js'

const CAUSES_MAX = 8
const FRAME = /^ {4}at (?:async )?(?:(.+?) \()?(.+):(\d+):\d+\)?$/gm

/** The error classes and codes that the author has declared as outages. */
export class Outages {
  constructor(private readonly declared: readonly (ErrorClass | string)[] = []) {
    if (!Array.isArray(declared)) throw new TypeError('invalid option "outages": pass an array')
    for (const one of declared) {
      if (typeof one !== 'string' && one !== Error && !(one?.prototype instanceof Error)) {
        throw new TypeError(
          `cannot declare ${
            describe(one)
          } as an outage: pass a subclass of Error, or an error code`,
        )
      }
    }
  }

  /** Returns the outage that an error or one of its causes reports. */
  find(error: unknown, depth = 0): ServiceDownError | undefined {
    if (!(error instanceof Error) || depth === CAUSES_MAX) return undefined
    // A recorded failure is replayed in every attempt, so a wait would never end.
    if ([NoRetryError, RetryAfterError, OperationError].some((one) => error instanceof one)) {
      return undefined
    }
    if (error instanceof ServiceDownError) return error
    const found = this.declared.find((one) =>
      typeof one === 'string' ? Reflect.get(error, 'code') === one : error instanceof one
    )
    if (found === undefined) return this.find(error.cause, depth + 1)
    return new ServiceDownError(typeof found === 'string' ? found : found.name, error)
  }
}

/** Returns the innermost function, file and line that belong to neither a library nor the runtime. */
export function placeOf(error: unknown): string | undefined {
  if (!(error instanceof Error) || typeof error.stack !== 'string') return undefined
  // The message can quote a user's text, which must not be mistaken for a frame.
  const lines = error.stack.split('\n').slice(String(error.message).split('\n').length)
  for (const [, name, path = '', line] of lines.join('\n').matchAll(FRAME)) {
    if (/^(node|ext):|node_modules/.test(path)) continue
    const file = `${path.split(/[\\/]/).pop()}:${line}`
    return name === undefined ? file : `${name} (${file})`
  }
  return undefined
}
