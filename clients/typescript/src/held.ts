/** Turns, leader leases and locks that a program holds, and checkpoints. */

import { randomUUID } from 'node:crypto'

import { LeaseLostError, type LossReason, RefusedError, RevisionMismatchError } from './errors.js'
import { type Lease, within } from './lease.js'
import type { Answer, Nodes, Request } from './nodes.js'

/** How long a call may take that no lease bounds. */
export const PATIENCE_MS = 30_000

/** A turn, leader lease or lock that this program holds until it is released or lost. */
export class Held {
  /** Aborts with a `LeaseLostError` as soon as another process may hold the lease. */
  readonly signal: AbortSignal
  readonly #abort = new AbortController()
  #released: Promise<void> | undefined

  constructor(
    readonly key: string,
    /** The fencing token. It increases with each grant, so that stale writes can be rejected. */
    readonly fence: number,
    private readonly lease: Lease,
    private readonly giveBack: () => Promise<void>,
  ) {
    this.signal = this.#abort.signal
    if (lease.left() === 0) this.#onLoss(lease.lost ?? 'expired')
    else lease.onLoss.add(this.#onLoss)
  }

  /** Returns the number of milliseconds for which the lease is guaranteed to remain valid. */
  left(): number {
    return this.lease.left()
  }

  /** Throws `LeaseLostError` if the lease may have ended. Checks only the local clock. */
  assertHeld(): void {
    if (this.#released !== undefined) throw new LeaseLostError(this.key, this.fence, 'released')
    if (this.lease.left() === 0) {
      throw new LeaseLostError(this.key, this.fence, this.lease.lost ?? 'expired')
    }
  }

  /** Releases the turn, leadership or lock. */
  release(): Promise<void> {
    if (this.#released === undefined) {
      this.lease.onLoss.delete(this.#onLoss)
      if (this.lease.left() > 0) this.#released = this.giveBack()
      else {
        // Seen here before a timer saw it: whoever listens is told all the same.
        this.#onLoss(this.lease.lost ?? 'expired')
        this.#released = Promise.resolve()
      }
    }
    return this.#released
  }

  /** Runs `work`, then releases. Rejects as soon as the lease is lost, even if `work` continues. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    const lost = new Promise<never>((_, reject) => {
      this.signal.addEventListener('abort', () => reject(this.signal.reason))
    })
    // It may come after the work has failed.
    lost.catch(() => undefined)
    try {
      this.assertHeld()
      const done = await Promise.race([work(), lost])
      if (this.#released === undefined) this.assertHeld()
      return done
    } finally {
      await this.release()
    }
  }

  readonly #onLoss = (reason: LossReason): void => {
    this.#abort.abort(new LeaseLostError(this.key, this.fence, reason))
  }
}

/** A leader lease: the exclusive right to run a named task. */
export class Lead extends Held {
  get name(): string {
    return this.key
  }
}

/**
 * A JSON value that the cluster stores under a chat key. Writes use compare-and-set against the last
 * loaded revision. A turn's checkpoint can be written only while the turn is held.
 */
export class Checkpoint {
  /**
   * Of what was loaded or written here last: `undefined` = not known, `null` = nothing. A write that
   * fails leaves it: repeated, it must not go over what somebody else has written meanwhile.
   */
  #revision: string | null | undefined
  /** The last write and its idempotency key, while it is not known whether it was done. */
  #open: { write: string; key: string } | undefined

  constructor(
    private readonly nodes: Nodes,
    readonly key: string,
    private readonly turn?: Held,
  ) {}

  /** Returns the stored value, or `undefined` if there is none. */
  async load<T = unknown>(): Promise<T | undefined> {
    const { said, revision } = await this.#read()
    this.#revision = revision
    this.#open = undefined
    return said as T | undefined
  }

  /**
   * Stores the value. Throws `RevisionMismatchError` if it changed since it was loaded. It is safe
   * to retry with the same value after an error: the write is applied at most once.
   */
  async save(value: unknown): Promise<void> {
    if (this.#revision === undefined) await this.load()
    const { said } = await this.#write('PUT', value)
    this.#revision = `"${String(said['revision'])}"`
  }

  /** Deletes the value. Throws `RevisionMismatchError` if it changed since it was loaded. */
  async clear(): Promise<void> {
    if (this.#revision === undefined) await this.load()
    if (this.#revision !== null) await this.#write('DELETE')
    else if (this.#open !== undefined && (await this.#read()).revision !== null) {
      // By the save that was not answered, or by somebody else.
      const why = 'the checkpoint changed after it was loaded; reload it and retry'
      throw new RevisionMismatchError(this.key, 412, 'revision_mismatch', why)
    }
    this.#revision = null
  }

  async #read(): Promise<{ said?: unknown; revision: string | null }> {
    try {
      const { said, etag } = await this.#ask('GET')
      return { said, revision: etag ?? null }
    } catch (error) {
      if (!(error instanceof RefusedError) || error.code !== 'no_checkpoint') throw error
      return { revision: null }
    }
  }

  async #write(method: string, body?: unknown): Promise<Answer> {
    const headers: Record<string, string> = typeof this.#revision === 'string'
      ? { 'if-match': this.#revision }
      : { 'if-none-match': '*' }
    if (this.turn !== undefined) {
      this.turn.assertHeld()
      headers['botmesh-fence'] = String(this.turn.fence)
      headers['botmesh-chat'] = this.key
    }
    const write = JSON.stringify([method, this.#revision, body])
    if (this.#open?.write !== write) this.#open = { write, key: randomUUID() }
    headers['idempotency-key'] = this.#open.key
    try {
      const answer = await this.#ask(method, { body, headers })
      this.#open = undefined
      return answer
    } catch (error) {
      if (error instanceof RefusedError) this.#open = undefined
      throw error
    }
  }

  async #ask(method: string, how: Partial<Request> = {}): Promise<Answer> {
    const { turn, key } = this
    const left = turn === undefined ? within(PATIENCE_MS) : () => turn.left()
    try {
      return await this.nodes.ask(method, `/checkpoints/${encodeURIComponent(key)}`, {
        key,
        left,
        ...how,
      })
    } catch (error) {
      // That the turn is lost says more than what came of it.
      turn?.assertHeld()
      if (turn !== undefined && error instanceof RefusedError && error.code === 'stale_fence') {
        throw new LeaseLostError(key, turn.fence, 'superseded')
      }
      throw error
    }
  }
}
