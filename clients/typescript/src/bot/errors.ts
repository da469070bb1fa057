/** The errors that a handler throws and catches. */

import { BotmeshError } from '../errors.js'

/** Throw this to make the message a dead letter without further attempts. */
export class NoRetryError extends BotmeshError {
  override name = 'NoRetryError'
}

/** The code no longer fits a conversation's records, so the node holds the conversation. */
export class MismatchError extends NoRetryError {
  override name = 'MismatchError'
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
 * Throw this to make the message wait until a service is available, without using attempts. The
 * chat's later messages wait behind it. `service` is a constant name, such as `database`. If it
 * escapes from the function of a recorded call or stream, the turn ends at once.
 */
export class ServiceDownError extends BotmeshError {
  override name = 'ServiceDownError'
  constructor(readonly service: string, cause: unknown = 'no details') {
    super(describe(cause))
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

/** Throw this from a question's `parse` to send the message to the user and ask again. */
export class InvalidAnswerError extends BotmeshError {
  override name = 'InvalidAnswerError'
}

/**
 * A conversation with the option `cleanup` was canceled or has timed out. It can still reply and
 * make calls, but every further wait throws this error.
 */
export class ConversationEndedError extends BotmeshError {
  override name = 'ConversationEndedError'
  constructor(readonly reason: 'canceled' | 'timed_out') {
    super(`the conversation ${reason === 'canceled' ? 'was canceled' : 'has timed out'}`)
  }
}

/** The errors of recorded calls, each with whether another attempt runs the call again. */
const callErrors = new WeakMap<object, boolean>()

/**
 * The node rejected an operation (`invalid`) or could not perform it (`failed`). The error of a
 * recorded call matches both this class and its own.
 */
export class OperationError extends BotmeshError {
  static override [Symbol.hasInstance](value: unknown): boolean {
    return Object.prototype.isPrototypeOf.call(this.prototype, value as object) ||
      (this === OperationError && callErrors.has(value as object))
  }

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

/** A limit on answers or calls is reached. To continue, start a new conversation with `enter`. */
export class TooLongError extends OperationError {
  override name = 'TooLongError'
  constructor(operation: string, message: string) {
    super(operation, 'failed', message, undefined, false)
  }
}

/** Makes the error of a recorded call match `OperationError`, and adds the fields that it lacks. */
export function asOperationError(error: unknown, isRetryable: boolean): unknown {
  if (!(error instanceof Error) || error instanceof OperationError) return error
  callErrors.set(error, isRetryable)
  for (
    const [key, value] of Object.entries({ operation: 'once_begin', code: 'failed', isRetryable })
  ) {
    if (key in error) continue
    Reflect.defineProperty(error, key, { value, writable: true, configurable: true })
  }
  return error
}

/** Returns whether another attempt would be of no use. */
export function isFinal(error: Error): boolean {
  if (error instanceof OperationError && !(callErrors.get(error) ?? error.isRetryable)) return true
  return error instanceof NoRetryError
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
