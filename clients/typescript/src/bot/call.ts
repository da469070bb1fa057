/** The promise that a context's methods return, and the queue that orders their work. */

import { isRacing } from './stack.js'

/** A lock that is granted in the order of the requests. */
export class Queue {
  readonly #waiting: (() => void)[] = []
  #isLocked = false

  /** Returns `undefined` if the lock was free. */
  lock(): Promise<void> | undefined {
    if (this.#isLocked) return new Promise((resolve) => this.#waiting.push(resolve))
    this.#isLocked = true
    return undefined
  }

  unlock(): void {
    const next = this.#waiting.shift()
    this.#isLocked = next !== undefined
    next?.()
  }
}

/** A promise that knows whether and how the handler has awaited it. */
export class Call<T> extends Promise<T> {
  isAwaited = false
  /** Runs if this promise, or one derived from it, is passed to `Promise.race` or `Promise.any`. */
  onRace: (() => void) | undefined
  /** The name of the recorded call, if this is one. */
  recordedAs: string | undefined

  override then<A = T, B = never>(
    onFulfilled?: ((value: T) => A | PromiseLike<A>) | null,
    onRejected?: ((reason: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.isAwaited = true
    const next = super.then(onFulfilled, onRejected)
    if (this.onRace === undefined) return next
    if (isRacing(onFulfilled)) this.onRace()
    const derived = new Call<A | B>((resolve, reject) => void next.then(resolve, reject))
    derived.onRace = this.onRace
    return derived
  }

  /** Prevents an unhandled rejection. Call it late: a second listener hides the async stack. */
  markHandled(): void {
    const { isAwaited } = this
    void super.then(undefined, () => undefined)
    this.isAwaited = isAwaited
  }
}

// `await` and the combinators read this property. If it is `Promise`, they do not wrap the call, so
// `Promise.race` is the direct caller of `then`.
Object.defineProperty(Call.prototype, 'constructor', {
  get(this: Call<unknown>): PromiseConstructor {
    this.isAwaited = true
    return Promise
  },
})

/** Returns a new promise each time, so that the abandoned function can be garbage collected. */
export function never(): Promise<never> {
  return new Promise(() => undefined)
}
