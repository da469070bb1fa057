/**
 * How long this program may act on what the group has given it.
 *
 * The group ends a lease no sooner than its length after it *took* the last renewal. This program
 * cannot know when that was; it knows when it sent the renewal, which is earlier. So it counts from
 * there, gives up a margin before the end, for clocks that run apart, and asks the clock at every
 * act: timers stand still while the machine sleeps, and only wake who waits.
 */

import { uptime } from 'node:os'

import { type LossReason, RefusedError } from './errors.js'

/** How soon after a sleep of the machine an ended lease is noticed by those who only wait. */
const TICK_MS = 250

/** An instant on two clocks: an exact one, and one that runs on while the machine sleeps. */
export interface Instant {
  readonly exact: number
  readonly coarse: number
}

export function instant(): Instant {
  return { exact: performance.now(), coarse: uptime() * 1000 }
}

/** Milliseconds since then. Whichever clock says more is right. */
export function elapsed(since: Instant): number {
  const now = instant()
  return Math.max(now.exact - since.exact, now.coarse - since.coarse)
}

/** What is left of a time that begins now. */
export function within(ms: number): () => number {
  const began = instant()
  return () => ms - elapsed(began)
}

/** Resolves after so long, or as soon as `signal` aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      clearTimeout(timer)
      signal?.removeEventListener('abort', end)
      resolve()
    }
    const timer = setTimeout(end, ms)
    signal?.addEventListener('abort', end)
  })
}

/** How long before a lease's end its holder gives up. */
function margin(lengthMs: number): number {
  return lengthMs < 1000 ? lengthMs / 3 : Math.max(lengthMs / 10, 250)
}

/** Renews once; told how long it may try, and how long one attempt may take. Returns the length. */
export type Renew = (left: () => number, attemptMs: number) => Promise<number>

/** A lease, from the instant before it was asked for. Once lost it stays lost. */
export class Lease {
  lost: LossReason | undefined
  readonly onLoss = new Set<(reason: LossReason) => void>()
  #ended = false
  #watching: number | undefined
  #renewing: number | undefined

  constructor(
    private sent: Instant,
    private lengthMs: number,
  ) {}

  /** Milliseconds for which this program may still act; once zero, always zero. */
  left(): number {
    if (this.lost !== undefined) return 0
    return Math.max(this.lengthMs - margin(this.lengthMs) - elapsed(this.sent), 0)
  }

  /** Ends it here, and tells all who act under it. */
  lose(reason: LossReason): void {
    if (this.lost !== undefined) return
    this.lost = reason
    this.end()
    for (const tell of [...this.onLoss]) tell(reason)
  }

  /** Renews it every third of its length, until it is lost or ended. */
  keep(renew: Renew): void {
    this.#watch()
    this.#plan(renew, 0)
  }

  /** No longer renews it. */
  end(): void {
    this.#ended = true
    clearTimeout(this.#watching)
    clearTimeout(this.#renewing)
  }

  #watch(): void {
    const left = this.left()
    if (left === 0) return this.lose('expired')
    this.#watching = setTimeout(() => this.#watch(), Math.min(left, TICK_MS))
  }

  #plan(renew: Renew, pauseMs: number): void {
    if (this.#ended) return
    const due = this.lengthMs / 3 - elapsed(this.sent)
    this.#renewing = setTimeout(() => void this.#renew(renew), Math.max(due, pauseMs))
  }

  async #renew(renew: Renew): Promise<void> {
    const sent = instant()
    const third = this.lengthMs / 3
    let pause = 0
    try {
      // After a third it is begun anew, so that it counts from later. A node drops a renewal that
      // took it longer than one attempt may: it would stretch a dead program's lease.
      const left = () => Math.min(this.left(), third - elapsed(sent))
      const lengthMs = await renew(left, Math.min(third, 1000))
      // What was confirmed too late changes nothing: another may have it already.
      if (this.left() > 0) [this.sent, this.lengthMs] = [sent, lengthMs]
    } catch (error) {
      if (error instanceof RefusedError) {
        if (['session_expired', 'stale_token'].includes(error.code)) return this.lose('superseded')
        // A node that is set up otherwise, say.
        pause = TICK_MS
      }
    }
    this.#plan(renew, pause)
  }
}
