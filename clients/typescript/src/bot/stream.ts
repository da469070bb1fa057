/** Forwards the pieces of a streamed answer to the node, and cancels their source after a stop. */

import { never } from './call.js'
import { describe, milliseconds } from './errors.js'
import type { ErrorClass, Failures } from './failure.js'
import { type AsJson, toJson } from './json.js'
import type { Turn } from './turn.js'

/** How often an idle stream checks whether the user has stopped it. */
const POLL_MS = 250
/** The source is paused while this many characters or pieces wait to be sent. */
const BUFFERED_CHARS_MAX = 16_384
const BUFFERED_PIECES_MAX = 1024

/** The argument of a recorded call's function. */
export interface CallInfo {
  /** An idempotency key. It is the same each time this call is retried. */
  readonly key: string
  /** Aborts when the turn is lost, and when a stream is stopped or fails. */
  readonly signal: AbortSignal
}

/** Produces the text of an answer. An empty piece counts as progress. */
export type Source = (call: CallInfo) => AsyncIterable<string> | PromiseLike<AsyncIterable<string>>

export interface StreamOptions<D> {
  /** Sends the text as it is, not as Markdown. */
  plain?: boolean
  /** The call's input. The call fails if a later run passes a different one. */
  about?: unknown
  /** The error classes that a replay rebuilds, in addition to the built-in ones and the bot's. */
  errors?: readonly ErrorClass[]
  /** The longest wait for the next piece. Defaults to the bot's `timeoutMs`. */
  idleTimeoutMs?: number
  /** The longest duration of the whole stream. Defaults to 10 minutes. */
  timeoutMs?: number
  /** Runs when the source has ended. Its result, such as tool calls, is recorded with the text. */
  data?: () => D
}

export interface Streamed<D> {
  readonly text: string
  /** The result of the `data` option, or `null` if there is none or the user stopped the answer. */
  readonly data: AsJson<D> | null
  readonly stopped: boolean
}

/** The pieces that the source has produced and the node has not yet received. */
class Pieces {
  text = ''
  count = 0
  end: { error: unknown } | 'done' | undefined
  #onChange = (): void => undefined
  #onTaken = (): void => undefined

  async read(source: Source, call: CallInfo): Promise<void> {
    try {
      for await (const piece of await source(call)) {
        if (call.signal.aborted) break
        if (typeof piece !== 'string') {
          throw new TypeError(`a stream yielded a value of type ${typeof piece}: yield strings`)
        }
        this.text += piece
        this.count += 1
        this.#onChange()
        if (this.text.length >= BUFFERED_CHARS_MAX || this.count >= BUFFERED_PIECES_MAX) {
          await new Promise<void>((resolve) => (this.#onTaken = resolve))
          if (call.signal.aborted) break
        }
      }
      this.end = 'done'
    } catch (error) {
      this.end = { error }
    }
    this.#onChange()
  }

  /** Waits for a piece or the end, for at most the poll interval. */
  async changed(): Promise<void> {
    if (this.count > 0 || this.end !== undefined) return
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, POLL_MS)
      this.#onChange = () => {
        clearTimeout(timer)
        resolve()
      }
    })
  }

  /** Removes the text, except for the first half of a surrogate pair at its end. */
  take(): string {
    const isSplit = this.end === undefined && /[\ud800-\udbff]/.test(this.text.slice(-1))
    const taken = isSplit ? this.text.slice(0, -1) : this.text
    this.text = this.text.slice(taken.length)
    this.count = 0
    this.#onTaken()
    return taken
  }
}

export async function stream<D>(
  turn: Turn,
  name: string,
  source: Source,
  options: StreamOptions<D>,
  declared: Failures,
): Promise<Streamed<D>> {
  const failures = declared.forStream(options.errors)
  type Begun = { status: 'run'; key: string } | ({ status: 'recorded' } & Streamed<D>)
  const result = ({ text, data, stopped }: Streamed<D>): Streamed<D> => ({
    text,
    data: data ?? null,
    stopped,
  })
  const begun = await turn.send<Begun>('stream_begin', {
    name,
    plain: options.plain,
    about: encodeAbout(options.about),
    idle_timeout_ms: milliseconds(options.idleTimeoutMs, 'idleTimeoutMs'),
    timeout_ms: milliseconds(options.timeoutMs, 'timeoutMs'),
  }).catch((error) => failures.rethrow(error, name, turn))
  if (begun.status === 'recorded') return result(begun)

  const end = await forward(turn, source, begun.key)
  let data: unknown
  try {
    if (typeof end === 'object') throw end.error
    if (end === 'done' && options.data !== undefined) {
      data = toJson(await turn.callback(options.data), `the data of "${name}"`, true)
    }
  } catch (error) {
    if (turn.endIfOutage(error)) return never()
    const { fields, thrown } = failures.record(error)
    const details = turn.hasMinor1 && { ...fields, effect: undefined }
    await turn.send('stream_end', { error: describe(error), ...details })
    throw thrown
  }
  return result(await turn.send<Streamed<D>>('stream_end', { data }))
}

/** Sends pieces until the source ends or the user stops the answer. */
async function forward(
  turn: Turn,
  source: Source,
  key: string,
): Promise<{ error: unknown } | 'done' | 'stopped'> {
  const [pieces, abort] = [new Pieces(), new AbortController()]
  const cancel = (): void => abort.abort(turn.signal.reason)
  turn.signal.addEventListener('abort', cancel)
  // Not awaited: a source that ignores its signal must not delay a stop.
  void turn.callback(() => pieces.read(source, { key, signal: abort.signal }))
  try {
    while (true) {
      await pieces.changed()
      const { end, count } = pieces
      const text = pieces.take()
      if (end === undefined || text !== '') {
        const delta = end === undefined && count === 0 ? { text, poll: true } : { text }
        if ((await turn.send<{ stopped: boolean }>('stream_delta', delta)).stopped) return 'stopped'
      }
      if (end !== undefined) return end
    }
  } finally {
    turn.signal.removeEventListener('abort', cancel)
    if (pieces.end !== 'done') abort.abort()
    // Resumes a paused source, so that it sees the signal and runs its cleanup.
    pieces.take()
  }
}

export function encodeAbout(about: unknown): unknown {
  return about === undefined ? undefined : toJson(about, 'the option "about"', true)
}
