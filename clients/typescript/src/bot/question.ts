/** The options and results of a question. */

import type { AsJson } from './json.js'

/** A signal that arrived before the answer to a question with `orSignal`. */
export class Signal<N extends string = string> {
  constructor(readonly name: N, readonly value: unknown) {}
}

/** Prevents TypeScript from inferring `T` from the variable that receives a result. */
type Fixed<T> = [T][T extends unknown ? 0 : never]

/** A question's result: the answer `T` or the result `R` of `parse`, or a signal named `N`. */
export type Asked<T, R = never, N extends string = never> = Promise<
  | ([R] extends [never] ? T : AsJson<Fixed<R>>)
  | ([N] extends [never] ? never : Signal<Fixed<N>>)
>

export interface AskOptions<T, R = never, N extends string = never> {
  /**
   * Returns an error text to reject the answer and ask again, or `undefined` to accept it. Its
   * result is recorded as with `once`, so it can read a clock or a database.
   */
  check?: (answer: T) => string | undefined | PromiseLike<string | undefined>
  /**
   * Throws `NoAnswerError` after this many answers that `check` rejects, or after the remaining
   * number of consecutive answers of the wrong type. By default, there is no limit.
   */
  attempts?: number
  /** Throws `NoAnswerError` if the user does not answer in time. */
  timeoutMs?: number
  /** The text that is sent after an answer of the wrong type. */
  otherwise?: string
  /** Names the question, so that its wording can change while users are in the conversation. */
  id?: string
  /**
   * The JSON data that the answer refers to. If it changes, the question is asked again. With an
   * `id`, the default is the numbers in the question's text.
   */
  about?: unknown
  /** The question's earlier texts. An answer to one of them counts if its numbers are unchanged. */
  formerly?: string | readonly string[]
  /** Returns a `Signal` if one with such a name arrives before the answer. */
  orSignal?: N | readonly N[]
  /**
   * Converts the answer after `check`. Its result is recorded as with `once`, and the question
   * returns it. Throw `InvalidAnswerError` to reject the answer and ask again.
   */
  parse?: (answer: T) => R | PromiseLike<R>
}

export const ASK_OPTIONS: readonly (keyof AskOptions<unknown>)[] = [
  'check',
  'parse',
  'attempts',
  'timeoutMs',
  'orSignal',
  'otherwise',
  'id',
  'about',
  'formerly',
]
