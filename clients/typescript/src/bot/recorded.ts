/** Runs recorded calls, and names their concurrent tasks so that each gets its own result. */

import { never } from './call.js'
import { describe, OperationError } from './errors.js'
import type { ErrorClass, Failures } from './failure.js'
import { sortKeys, toJson } from './json.js'
import { type Origin, origin } from './stack.js'
import { type CallInfo, encodeAbout } from './stream.js'
import type { Fields } from './transcript.js'
import type { Turn } from './turn.js'
import type { Warnings } from './warnings.js'

/** A deferred call lets other tasks claim their records for about two seconds. */
const DEFER_MS = 50
const DEFERRALS_MAX = 40

export interface OnceOptions {
  /** The call's input. The recorded result is never used for a different input. */
  about?: unknown
  /** The error classes that a replay rebuilds, in addition to the built-in ones and the bot's. */
  errors?: readonly ErrorClass[]
  /** Like `errors`, for errors that prove that the call had no effect. The next call has a new key. */
  definite?: readonly ErrorClass[]
}

type Work = (call: CallInfo) => unknown

type Begun =
  | { status: 'run'; key: string }
  | { status: 'recorded'; value?: unknown }
  | { status: 'unknown' | 'deferred' }

const DEFERRED = Symbol('deferred')

/** Returns the lanes of the failed calls in other branches of a `Promise.all`. */
function siblingsOf(lane: string, outcomes: Map<string, boolean>): string[] | undefined {
  // A lane that is used again can belong to a second round, which retries the failed items.
  if (lane === '' || outcomes.get(lane) === false) return undefined
  const contains = (outer: string, inner: string): boolean => `${inner}.`.startsWith(`${outer}.`)
  const failed = [...outcomes.keys()].filter((other) => other !== '' && outcomes.get(other))
  const siblings = failed.filter((other) => !contains(lane, other) && !contains(other, lane))
  return siblings.length > 0 ? siblings : undefined
}

export class Recorder {
  /** The lane and name of each unfinished call that has no `about`. */
  readonly #open = new Set<string>()
  /** The same for the successful calls that a task made before its first `await`. */
  readonly #initial = new Set<string>()
  /** The number of calls that have failed in this run, including replayed ones. */
  #failed = 0
  /** For each name: whether the latest call of each lane has failed. */
  readonly #outcomes = new Map<string, Map<string, boolean>>()

  constructor(
    private readonly turn: Turn,
    readonly failures: Failures,
    private readonly warnings: Warnings,
  ) {}

  once(name: string, work: Work, options: OnceOptions, isAtMostOnce: boolean): Promise<unknown> {
    const { turn } = this
    this.warnings.checkOptions('once', options, ['about', 'errors', 'definite'])
    // Stack traces are slow, and a call that was recorded without a lane needs none.
    const hasLane = !(turn.isIdle && this.#isNext(name, options.about))
    const callerLane = hasLane ? origin().lane : ''
    let [lane, id, isInitial] = ['', '', false]
    const onOrigin = (awaited: Origin): void => {
      lane = awaited.lane || callerLane
      if (options.about !== undefined) return
      id = `${lane} ${name}`
      isInitial = lane !== callerLane
      // A pool's workers start their items in a fixed order, but any worker can get any item.
      const isPooled = !isInitial && this.#initial.has(id)
      if (isPooled) lane = 'pool'
      if (isPooled || this.#open.has(id)) {
        this.warnings.warn(
          `only their order distinguishes the concurrent calls named "${name}", so a replay can ` +
            "swap their results: pass each call's input as the option about",
        )
      }
      this.#open.add(id)
    }
    const knownFailures = this.#failed
    const outcomes = this.#outcomes.get(name) ?? new Map<string, boolean>()
    this.#outcomes.set(name, outcomes)
    const call = turn.call(async (stepAside) => {
      try {
        const failures = this.failures.with(options.errors, options.definite)
        const fields = { name, about: encodeAbout(options.about), at_most_once: isAtMostOnce }
        for (let deferrals = 0;; deferrals += 1) {
          const hints = {
            lane: lane || undefined,
            siblings: siblingsOf(lane, outcomes),
            may_defer: deferrals < DEFERRALS_MAX,
            after_failure: (knownFailures > 0 && knownFailures === this.#failed) || undefined,
          }
          const value = await this.run({ ...fields, ...(turn.hasMinor1 && hints) }, work, failures)
          if (isInitial) this.#initial.add(id)
          if (value !== DEFERRED) {
            outcomes.set(lane, false)
            return value
          }
          await stepAside(DEFER_MS)
        }
      } catch (error) {
        outcomes.set(lane, true)
        this.#failed += 1
        throw error
      } finally {
        this.#open.delete(id)
      }
    }, { onOrigin: hasLane ? onOrigin : undefined })
    call.recordedAs = name
    return call
  }

  #isNext(name: string, about: unknown): boolean {
    try {
      return this.turn.transcript.isNext('once_begin', { name, about: encodeAbout(about) })
    } catch {
      // The call itself reports an invalid input.
      return false
    }
  }

  /** Makes or replays a recorded call as a part of the current call. */
  async run(begin: Fields, work: Work, failures = this.failures): Promise<unknown> {
    const { turn } = this
    let begun: Begun, result: unknown
    try {
      begun = await turn.send<Begun>('once_begin', begin)
    } catch (error) {
      return failures.rethrow(error, String(begin['name']), turn)
    }
    if (begun.status === 'recorded') return begun.value ?? null
    if (begun.status !== 'run') return begun.status === 'deferred' ? DEFERRED : undefined
    try {
      const info = { key: begun.key, signal: turn.signal }
      result = await turn.callback(() => work(info))
    } catch (error) {
      if (turn.endIfOutage(error)) return never()
      const { fields, thrown } = failures.record(error)
      await turn.send('once_end', { error: describe(error), ...(turn.hasMinor1 && fields) })
      throw thrown
    }
    return this.#store(String(begin['name']), result)
  }

  async #store(name: string, result: unknown): Promise<unknown> {
    const { turn } = this
    try {
      const value = sortKeys(toJson(result, 'its result', true))
      await turn.send('once_end', { value })
      return value
    } catch (error) {
      // The node has ended the call, and only its store has failed.
      if (error instanceof OperationError && error.code === 'failed') throw error
      const why = `the call "${name}" was made; ${(error as Error).message}`
      await turn.send('once_end', { error: why, ...(turn.hasMinor1 && { effect: 'complete' }) })
      turn.fail(why)
      return never()
    }
  }
}
