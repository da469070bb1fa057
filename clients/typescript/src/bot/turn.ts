/** Runs a handler and its calls, in the order in which they were made, awaited or not. */

import { AsyncLocalStorage } from 'node:async_hooks'
import { setImmediate, setTimeout as sleep } from 'node:timers/promises'

import { Call, never, Queue } from './call.js'
import { NoRetryError, TurnEndedError } from './errors.js'
import { Link } from './link.js'
import type { TurnRequest } from './request.js'
import { botmeshRoot, type Origin, origin, watchRaces } from './stack.js'

/** The number of unfinished calls that a turn can have. */
const PENDING_MAX = 1000
/** After this many calls on an ended turn, further ones hang, so that a loop cannot spin. */
const LATE_CALLS_MAX = 16
const LATE = 'the handler has already returned: await this call inside the handler'
const RACE = 'Promise.race and Promise.any cannot interrupt a question, sleep or waitFor: use ' +
  'the option timeoutMs for a timer, and the option orSignal of a question for a signal'

export interface CallOptions {
  /** Starts the call without waiting for earlier ones. */
  isUnordered?: boolean
  /** The call has no result, so the caller can continue even if the call is late. */
  isVoid?: boolean
  /** The call can suspend the conversation. */
  isWait?: boolean
  /** The text of a question. The handler has to await such a call. */
  question?: string
  /** Receives the call's origin before its work starts. */
  onOrigin?: ((origin: Origin) => void) | undefined
}

/** `stepAside` lets the later calls run for that time. */
type Work<T> = (stepAside: (ms: number) => Promise<void>) => Promise<T>

interface Task {
  readonly call: Call<unknown>
  readonly options: CallOptions
}

/** The callback of `once`, `stream` or a question that the current code runs in. */
const callbacks = new AsyncLocalStorage<{ turn: Turn; calls: Queue | undefined }>()

export class Turn extends Link {
  readonly #calls = new Queue()
  readonly #pending = new Set<Task>()
  /** The questions that have started without being awaited. */
  readonly #unawaited: Task[] = []
  /** The lanes in which the handler is known to await a wait. */
  readonly #waitingLanes = new Set<string>()
  readonly #canWait: boolean
  #failures: { call: Call<unknown>; error: unknown }[] = []
  #lateCalls = 0
  #hasReturned = false
  #mayLeaveQuestions = false

  constructor(request: TurnRequest, private readonly report: (error: unknown) => void) {
    super(request)
    this.#canWait = Boolean(request.conversation)
  }

  get isIdle(): boolean {
    return this.#pending.size === 0
  }

  /** Runs the handler until it and all its calls have finished, or until the turn ends. */
  async run<T>(handler: () => T | PromiseLike<T>): Promise<T | undefined> {
    const outcome: { value?: T; error?: unknown } = {}
    const finish = (): Promise<void> =>
      new Promise((resolve) => {
        this.onEnd = resolve
        if (this.ending !== undefined) return resolve()
        void botmeshRoot(handler).then((value) => void (outcome.value = value), (error) => {
          outcome.error = error
          this.excuseQuestions()
        }).then(() => {
          this.#hasReturned = true
          this.#finishIfIdle()
        })
      })
    await (this.#canWait ? watchRaces(finish) : finish())
    if (this.ending instanceof Error) throw this.ending
    if ('error' in outcome) throw outcome.error
    const unnoticed = this.#failures.find(({ call }) => !call.isAwaited)
    if (unnoticed !== undefined && this.ending === 'finished') throw unnoticed.error
    return outcome.value
  }

  /** Records that an error has prevented the handler from awaiting its remaining questions. */
  excuseQuestions(): void {
    this.#mayLeaveQuestions = true
  }

  /** Returns whether the handler has finished, and reports the caller as late if so. */
  reportIfLate(): boolean {
    if (this.ending !== 'finished') return false
    if (++this.#lateCalls <= LATE_CALLS_MAX) this.report(new TurnEndedError(LATE))
    return true
  }

  /** Runs a call after the earlier ones. If it fails and is never awaited, the turn fails. */
  call<T>(work: Work<T>, options: CallOptions = {}): Call<T> {
    let resolve!: (value: T) => void, reject!: (error: unknown) => void
    const call = new Call<T>((...settlers) => ([resolve, reject] = settlers))
    if (this.reportIfLate()) {
      // An unhandled rejection would end the process, and with it the turns of other chats.
      if (options.isVoid && this.#lateCalls <= LATE_CALLS_MAX) resolve(undefined as T)
      return call
    }
    const task = { call, options }
    if (options.isWait) call.onRace = () => void (this.#pending.has(task) && this.fail(RACE))
    this.#execute(task, work).then(resolve, reject)
    return call
  }

  /** Runs a callback of the current call. The callback's own calls do not wait for that call. */
  async callback<T>(work: () => T | PromiseLike<T>): Promise<T> {
    const callback: { turn: Turn; calls: Queue | undefined } = { turn: this, calls: new Queue() }
    try {
      return await callbacks.run(callback, () => botmeshRoot(work))
    } finally {
      callback.calls = undefined
    }
  }

  async #execute<T>(task: Task, work: Work<T>): Promise<T> {
    const { call, options } = task
    const callback = callbacks.getStore()
    const ordered = (callback?.turn === this ? callback.calls : undefined) ?? this.#calls
    const isExcess = this.#pending.size >= PENDING_MAX
    const queue = options.isUnordered || isExcess ? undefined : ordered
    const locked = queue?.lock()
    this.#pending.add(task)
    try {
      if (isExcess) {
        throw new NoRetryError(`more than ${PENDING_MAX} calls are unfinished: await each call`)
      }
      if (options.onOrigin || (options.isWait && !this.transcript.isReplaying)) {
        // An async function that returns the call subscribes to it in a later microtask.
        await Promise.resolve().then()
        if (options.onOrigin) options.onOrigin(origin())
        else this.#rejectRace(origin())
      }
      if (locked !== undefined) await locked
      // Other tasks run as they would during a request, so a local replay has the same order.
      await setImmediate()
      if (queue === this.#calls) this.#checkQuestions(task)
      return await work(async (ms) => {
        queue?.unlock()
        await sleep(ms)
        await queue?.lock()
      })
    } catch (error) {
      if (this.ending !== undefined && !this.#mayRejectLate()) return never()
      this.#failures = this.#failures.filter(({ call }) => !call.isAwaited)
      if (this.#failures.length < PENDING_MAX) this.#failures.push({ call, error })
      call.markHandled()
      // The handler may leave a `Promise.all` now, and no longer await its other waits.
      this.#waitingLanes.clear()
      throw error
    } finally {
      queue?.unlock()
      this.#pending.delete(task)
      if (options.isWait) this.#waitingLanes.clear()
      // A task that the handler has not awaited may continue with another call.
      if (this.#hasReturned) void setImmediate().then(() => this.#finishIfIdle())
    }
  }

  /** A rejection is safe only if it reaches the handler, whose errors are caught. */
  #mayRejectLate(): boolean {
    return this.ending instanceof TurnEndedError && !this.#hasReturned &&
      origin().isAttached !== false && ++this.#lateCalls <= LATE_CALLS_MAX
  }

  /** Finds a race of async functions: only in a race does one lane await two waits at once. */
  #rejectRace({ lane, isInRace, isAttached }: Origin): void {
    if (isInRace || (isAttached && this.#waitingLanes.has(lane))) this.fail(RACE)
    if (isAttached) this.#waitingLanes.add(lane)
  }

  /** Fails the turn if the handler has continued past a question without awaiting it. */
  #checkQuestions(task: Task): void {
    const isAction = ({ options }: Task): boolean =>
      options.question === undefined && !options.isUnordered
    if (isAction(task)) return this.#rejectUnawaited()
    if (task.options.question === undefined || task.call.isAwaited) return
    this.#unawaited.push(task)
    const isPassed = [...this.#pending].some((later) => isAction(later) && later.call.isAwaited)
    if (isPassed || (this.#hasReturned && !this.#mayLeaveQuestions)) this.#rejectUnawaited()
  }

  #rejectUnawaited(): void {
    const found = this.#unawaited.find(({ call }) => !call.isAwaited)
    if (found === undefined) return
    const text = JSON.stringify(found.options.question)
    this.fail(`the question ${text} was not awaited: await it before the next call`)
  }

  #finishIfIdle(): void {
    if (!this.isIdle) return
    if (!this.#mayLeaveQuestions) this.#rejectUnawaited()
    this.ending ??= 'finished'
    this.onEnd()
  }
}
