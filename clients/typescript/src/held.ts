/** What a program has under a lease: a turn, a lead or a lock. */

import { randomUUID } from 'node:crypto'

import { LeaseLostError, type LossReason, RefusedError, RevisionMismatchError } from './errors.js'
import { type Lease, within } from './lease.js'
import type { Answer, Nodes, Request } from './nodes.js'

/** How long a call may take that no lease bounds. */
export const PATIENCE_MS = 30_000

/** The right to act, until it is released or lost. */
export class Held {
  /** Aborts, with a `LeaseLostError`, at the moment from which another may act. */
  readonly signal: AbortSignal
  readonly #abort = new AbortController()
  #released: Promise<void> | undefined

  constructor(
    readonly key: string,
    /** Grows with each grant. What you write to outside can refuse one smaller than it has seen. */
    readonly fence: number,
    private readonly lease: Lease,
    private readonly giveBack: () => Promise<void>,
  ) {
    this.signal = this.#abort.signal
    if (lease.left() === 0) this.#onLoss(lease.lost ?? 'expired')
    else lease.onLoss.add(this.#onLoss)
  }

  /** Milliseconds for which nobody else can have it. */
  left(): number {
    return this.lease.left()
  }

  /** Throws `LeaseLostError` if another may act by now. It asks the clock, not the group. */
  assertHeld(): void {
    if (this.#released !== undefined) throw new LeaseLostError(this.key, this.fence, 'released')
    if (this.lease.left() === 0) {
      throw new LeaseLostError(this.key, this.fence, this.lease.lost ?? 'expired')
    }
  }

  /** Lets the next one have it. */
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

  /** Runs `work` and releases. Rejects at the moment of a loss, even if the work goes on. */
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

/** The right to do a named job. */
export class Lead extends Held {
  get name(): string {
    return this.key
  }
}

/**
 * One JSON value under a chat's key, which outlives the program. It is written only over what was
 * loaded here; under a turn, only while that turn is held.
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

  /** The value; `undefined` if there is none. */
  async load<T = unknown>(): Promise<T | undefined> {
    const { said, revision } = await this.#read()
    this.#revision = revision
    this.#open = undefined
    return said as T | undefined
  }

  /**
   * Writes it; `RevisionMismatchError` if somebody else did since it was loaded. After an error, the
   * same value may be saved again: what was done is not done twice.
   */
  async save(value: unknown): Promise<void> {
    if (this.#revision === undefined) await this.load()
    const { said } = await this.#write('PUT', value)
    this.#revision = `"${String(said['revision'])}"`
  }

  /** Deletes it; `RevisionMismatchError` as for `save`. */
  async clear(): Promise<void> {
    if (this.#revision === undefined) await this.load()
    if (this.#revision !== null) await this.#write('DELETE')
    else if (this.#open !== undefined && (await this.#read()).revision !== null) {
      // By the save that was not answered, or by somebody else.
      const why = 'it was written since it was loaded; load it and decide again'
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
