/** The errors that a handler throws and catches. */

import { BotmeshError } from '../errors.js'

/** Throw this to make the message a dead letter without further attempts. */
export class NoRetryError extends BotmeshError {
  override name = 'NoRetryError'
}

/** Throw this to delay the next attempt, for example after a model's rate limit response. */
export class RetryAfterError extends BotmeshError {
  override name = 'RetryAfterError'
  constructor(readonly delayMs: number, message = `retry after ${delayMs} ms`) {
    super(message)
    milliseconds(delayMs, 'the delay of a RetryAfterError')
  }
}

/**
 * A question or a wait ended without an answer. If the conversation does not catch this error, the
 * conversation ends and is not retried.
 */
export class NoAnswerError extends BotmeshError {
  override name = 'NoAnswerError'
  constructor(readonly reason: 'timed_out' | 'exhausted') {
    super(reason === 'timed_out' ? 'no answer arrived in time' : 'too many answers were invalid')
  }
}

/** The node rejected an operation (`invalid`) or could not perform it (`failed`). */
export class OperationError extends BotmeshError {
  override name = 'OperationError'
  constructor(
    readonly operation: string,
    readonly code: string,
    message: string,
    readonly field?: string,
    /** Whether another attempt can succeed. If not, an uncaught error acts like `NoRetryError`. */
    readonly isRetryable = true,
  ) {
    super(`${operation} failed (${code}): ${message}`)
  }
}

/** The turn is over, so its context can no longer act. Catching this error does not revive it. */
export class TurnEndedError extends BotmeshError {
  override name = 'TurnEndedError'
}

const ERROR_CHARS_MAX = 2000

/** Describes any thrown value in a text of limited length. */
export function describe(error: unknown): string {
  let text: string
  try {
    // `fetch failed` says nothing without its cause.
    const cause = error instanceof Error && error.cause instanceof Error ? `: ${error.cause}` : ''
    text = `${String(error)}${cause}`
  } catch {
    text = 'a value that cannot be converted to text was thrown'
  }
  return text.slice(0, ERROR_CHARS_MAX)
}

/** Rounds a duration up to whole milliseconds. Throws `RangeError` if it is invalid. */
export function milliseconds(ms: number | undefined, what: string): number | undefined {
  if (ms === undefined) return undefined
  if (typeof ms === 'number' && ms >= 0 && ms <= Number.MAX_SAFE_INTEGER) return Math.ceil(ms)
  throw new RangeError(`${what} is ${String(ms)}: use a non-negative number of milliseconds`)
}
