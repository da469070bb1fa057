/**
 * One request from a node, and the operations that the handler sends back during it.
 *
 * The node accepts one operation at a time, so calls run in the order in which they were made, even
 * if the handler does not await them. When a conversation has to wait, the node answers `suspended`.
 * The call's promise then never settles, and the response is sent without waiting for the function.
 * An exception would not do, because any `catch` could swallow it.
 */

import { AsyncLocalStorage } from 'node:async_hooks'

import { describe, NoRetryError, OperationError, TurnEndedError } from './errors.js'
import { isObject, stringify } from './json.js'

/** The number of unfinished calls that a turn can have. */
const PENDING_MAX = 1000
/** After this many rejections, calls on an ended turn hang, so that a retry loop cannot spin. */
const LATE_CALLS_MAX = 16
const UNREACHABLE = 'the node has stopped, or its handler_turn_url is not reachable from here'

/** Runs tasks one after another. */
class Queue {
  #tail: Promise<unknown> = Promise.resolve()

  add<T>(task: () => Promise<T>): Promise<T> {
    const result = this.#tail.then(task)
    this.#tail = result.catch(() => undefined)
    return result
  }
}

/** A promise that knows whether the handler has awaited it. */
class Call<T> extends Promise<T> {
  isAwaited = false

  static override get [Symbol.species](): PromiseConstructor {
    return Promise
  }

  override then<A = T, B = never>(
    onFulfilled?: ((value: T) => A | PromiseLike<A>) | null,
    onRejected?: ((reason: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.isAwaited = true
    return super.then(onFulfilled, onRejected)
  }
}

/** The callback of `once`, `stream` or a question that the current code runs in. */
const callbacks = new AsyncLocalStorage<{ turn: Turn; calls: Queue | undefined }>()

export class Turn {
  readonly #abort = new AbortController()
  readonly #calls = new Queue()
  readonly #requests = new Queue()
  readonly #pending = new Set<Promise<void>>()
  #failures: { call: Call<unknown>; error: unknown }[] = []
  #ending: TurnEndedError | 'suspended' | 'finished' | undefined
  #onEnd = (): void => undefined
  #lateCalls = 0

  constructor(
    private readonly url: string,
    private readonly token: string,
    private readonly report: (error: unknown) => void,
  ) {}

  /** Aborts when the turn is lost. */
  get signal(): AbortSignal {
    return this.#abort.signal
  }

  /** Whether the node has ended the turn, so that it ignores the response. */
  get isSuspended(): boolean {
    return this.#ending === 'suspended'
  }

  /** Runs the handler until it and all its calls have finished, or until the turn ends. */
  async run<T>(handler: () => T | PromiseLike<T>): Promise<T | undefined> {
    const outcome: { value?: T; errors: unknown[] } = { errors: [] }
    await new Promise<void>((resolve) => {
      this.#onEnd = resolve
      if (this.#ending !== undefined) return resolve()
      void (async () => {
        try {
          outcome.value = await handler()
        } catch (error) {
          outcome.errors.push(error)
        }
        while (this.#pending.size > 0) await Promise.all(this.#pending)
        resolve()
      })()
    })
    this.#ending ??= 'finished'
    if (this.#ending instanceof TurnEndedError) throw this.#ending
    if (outcome.errors.length > 0) throw outcome.errors[0]
    const unnoticed = this.#failures.find(({ call }) => !call.isAwaited)
    if (unnoticed !== undefined && !this.isSuspended) throw unnoticed.error
    return outcome.value
  }

  /** Ends the turn as failed, whatever the handler does afterward. */
  lose(why: string): void {
    if (this.#ending !== undefined) return
    this.#ending = new TurnEndedError(why)
    this.#abort.abort(this.#ending)
    this.#onEnd()
  }

  /**
   * Runs a call of the handler after its earlier calls, or at once if `isOrdered` is false. If the
   * call fails and the handler never awaits it, the turn fails.
   */
  call<T>(work: () => Promise<T>, isOrdered = true): Promise<T> {
    if (this.#ending === 'finished') {
      const late = this.#afterEnd()
      // No turn is left to fail, and an unhandled rejection would end the turns of other chats.
      late.catch(this.report)
      return late
    }
    const callback = callbacks.getStore()
    const calls = (callback?.turn === this ? callback.calls : undefined) ?? this.#calls
    const call = new Call<T>((resolve) => {
      if (this.#pending.size >= PENDING_MAX) {
        throw new NoRetryError(`more than ${PENDING_MAX} calls are unfinished: await each call`)
      }
      resolve(isOrdered ? calls.add(work) : work())
    })
    const settled: Promise<void> = call.then(() => undefined, (error) => {
      this.#failures = this.#failures.filter(({ call }) => !call.isAwaited)
      if (this.#failures.length < PENDING_MAX) this.#failures.push({ call, error })
    }).then(() => void this.#pending.delete(settled))
    call.isAwaited = false
    this.#pending.add(settled)
    return call
  }

  /** Runs a callback of the current call. The callback's own calls do not wait for that call. */
  async callback<T>(work: () => T | PromiseLike<T>): Promise<T> {
    const callback: { turn: Turn; calls: Queue | undefined } = { turn: this, calls: new Queue() }
    try {
      return await callbacks.run(callback, work)
    } finally {
      callback.calls = undefined
    }
  }

  /** Sends one operation and returns its result. */
  async send<T = null>(op: string, fields: object = {}): Promise<T> {
    const body = stringify({ op, ...fields })
    const response = await this.#request(op, this.url, body)
    const parsed = parse(response)
    if (isObject(parsed) && 'result' in parsed) return parsed['result'] as T
    this.lose(`the response of ${this.url} to ${op} has no result: check handler_turn_url`)
    return this.#afterEnd()
  }

  /** Returns the contents of a message's file. */
  download(messageId: string, bytesMax: number | undefined): Promise<Uint8Array> {
    const limit = bytesMax === undefined ? '' : `?bytes_max=${bytesMax}`
    const url = `${this.url}/files/${encodeURIComponent(messageId)}${limit}`
    return this.#request('download', url, null)
  }

  async #request(op: string, url: string, body: string | null): Promise<Uint8Array> {
    const exchange = async (): Promise<Uint8Array | undefined> =>
      this.#ending === undefined ? await this.#exchange(op, url, body) : undefined
    return (await this.#requests.add(exchange)) ?? this.#afterEnd()
  }

  /** Returns the body of a successful response, or `undefined` if the turn has ended. */
  async #exchange(op: string, url: string, body: string | null): Promise<Uint8Array | undefined> {
    // `fetch` leaves a listener on its signal, so each request gets its own.
    const request = new AbortController()
    const cancel = (): void => request.abort()
    this.signal.addEventListener('abort', cancel)
    let status: number, bytes: Uint8Array
    try {
      const response = await fetch(url, {
        method: body === null ? 'GET' : 'POST',
        headers: { authorization: `Bearer ${this.token}`, 'content-type': 'application/json' },
        body,
        redirect: 'manual',
        signal: request.signal,
      })
      status = response.status
      bytes = new Uint8Array(await response.arrayBuffer())
    } catch (error) {
      // The outcome is unknown, so neither a repetition nor the next operation would be safe.
      this.lose(`cannot send ${op} to ${this.url} (${describe(error)}): ${UNREACHABLE}`)
      return undefined
    } finally {
      this.signal.removeEventListener('abort', cancel)
    }
    if (status === 200) return bytes
    const parsed = parse(bytes)
    const { code, message, field, retry } = isObject(parsed) && isObject(parsed['error'])
      ? parsed['error']
      : {} as Record<string, unknown>
    if (code === 'suspended') {
      this.#ending ??= 'suspended'
      this.#onEnd()
    } else if (code === 'expired') {
      this.lose(`the node has ended the turn: ${String(message)}`)
    } else if (typeof code !== 'string') {
      this.lose(`${this.url} responded to ${op} with status ${status}: check handler_turn_url`)
    } else {
      const name = typeof field === 'string' ? field : undefined
      throw new OperationError(op, code, String(message), name, retry !== false)
    }
    return undefined
  }

  #afterEnd(): Promise<never> {
    this.#lateCalls += 1
    // A new promise each time, so that the abandoned function can be garbage collected.
    if (this.isSuspended || this.#lateCalls > LATE_CALLS_MAX) return new Promise(() => undefined)
    const finished = 'the handler has already returned: await this call inside the handler'
    return Promise.reject(
      this.#ending instanceof TurnEndedError ? this.#ending : new TurnEndedError(finished),
    )
  }
}

/** Returns the JSON value of a body, or `undefined` if the body is not JSON. */
export function parse(body: Uint8Array): unknown {
  try {
    return JSON.parse(new TextDecoder().decode(body))
  } catch {
    return undefined
  }
}
