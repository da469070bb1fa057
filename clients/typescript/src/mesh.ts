/**
 * The client and its session.
 *
 * A session is the cluster's record that this program is alive. All turns and leader leases belong
 * to the session and end with it. The next request then opens a new session.
 */

import { randomUUID } from 'node:crypto'

import {
  BotmeshError,
  CoordinationUnavailableError,
  LeaseLostError,
  type LossReason,
  RefusedError,
} from './errors.js'
import { Checkpoint, Held, Lead, PATIENCE_MS } from './held.js'
import { canonical } from './keys.js'
import { instant, Lease, type Renew, sleep, within } from './lease.js'
import { ATTEMPT_MS, Nodes, type Request, type Said } from './nodes.js'

/** How long one request waits for a grant. A node that vanished is noticed after it. */
const POLL_MS = 10_000
/** How often a lead or lock that another has is asked for. */
const RETRY_MS = 1000
/** No timer runs longer. */
const TIMER_MAX_MS = 2 ** 31 - 1

export interface MeshOptions {
  /** The addresses of the cluster listeners, as an array or a comma-separated string. */
  nodes: string | readonly string[]
  /** The cluster secret. */
  secret: string
  /** A namespace that isolates this program's keys from those of other programs. */
  prefix: string
  /** How long an unresponsive program retains its turns and leader leases. Defaults to 15 s. */
  leaseMs?: number
  /** This program's id in events and in `previousHolder`. Defaults to a random UUID. */
  replicaId?: string
}

export interface WaitOptions {
  /** Cancels the wait when it aborts. */
  signal?: AbortSignal
  /** The timeout, after which the call rejects with `CoordinationUnavailableError`. */
  maxWaitMs?: number
}

export interface MeshEvents {
  'lease-lost': { key: string; holder: string; fence: number; reason: LossReason }
  leader: { name: string; fence: number }
  follower: { name: string }
}

/** The exclusive right to process one chat. */
export class Turn extends Held {
  /** The chat's checkpoint, which can be written only while this turn is held. */
  readonly checkpoint: Checkpoint

  constructor(
    key: string,
    fence: number,
    lease: Lease,
    giveBack: () => Promise<void>,
    nodes: Nodes,
    /** The previous holder. If it is not this client's `replicaId`, discard cached chat data. */
    readonly previousHolder: string | null,
  ) {
    super(key, fence, lease, giveBack)
    this.checkpoint = new Checkpoint(nodes, canonical(key), this)
  }
}

/** A position in a chat's queue. */
export class Ticket {
  constructor(
    readonly key: string,
    /** The sequence number, which increases in queue order. */
    readonly seq: number,
    readonly session: Session,
    /** The cluster's response to the reservation. */
    readonly said: Said,
  ) {}

  /** Leaves the queue, or releases the turn if it has already been granted. */
  async cancel(): Promise<void> {
    const path = `/turns/${this.seq}?session=${this.session.number}`
    await quietly(this.session.ask('DELETE', path, { key: this.key }))
  }
}

class Session {
  /** Leads that this program has, takes or gives back. */
  readonly leads = new Set<string>()

  constructor(
    private readonly nodes: Nodes,
    readonly number: number,
    readonly lease: Lease,
  ) {}

  /** Asks for as long as the session lives: only then does a lost answer matter. */
  async ask(method: string, path: string, request: Omit<Request, 'left'>): Promise<Said> {
    try {
      return (await this.nodes.ask(method, path, { ...request, left: () => this.lease.left() }))
        .said
    } catch (error) {
      if (error instanceof RefusedError && error.code === 'session_expired') {
        this.lease.lose('superseded')
      } else if (!(error instanceof CoordinationUnavailableError)) {
        throw error
      }
      throw new LeaseLostError(request.key, undefined, this.lease.lost ?? 'expired')
    }
  }
}

/**
 * A client for a Botmesh cluster. It implements the `Coordinator` interface of the Redis-based
 * Botmesh for TypeScript, so such a bot can use `coordination: { coordinator: new Mesh(…) }`.
 */
export class Mesh {
  readonly replicaId: string
  readonly #nodes: Nodes
  readonly #leaseMs: number
  readonly #listeners = new Map<string, Set<(payload: never) => void>>()
  /** The last ticket that was asked for, by chat. */
  readonly #asked = new Map<string, Promise<unknown>>()
  readonly #locks = new Set<Lease>()
  /** Ends the waiting of each who waits for something. */
  readonly #waiting = new Set<() => void>()
  #stopped = false
  #opening: Promise<Session> | undefined
  #session: Session | undefined

  constructor(options: MeshOptions) {
    this.#nodes = new Nodes(options.nodes, options.secret, options.prefix)
    this.#leaseMs = options.leaseMs ?? 15_000
    this.replicaId = options.replicaId ?? randomUUID()
  }

  /**
   * Opens the session, which detects a wrong address or secret early. Call it again to reuse the
   * client after `stop()`.
   */
  async start(): Promise<void> {
    this.#stopped = false
    await this.#live('session')
  }

  /**
   * Ends the session and everything that it holds. Waiting calls reject with `LeaseLostError`. An
   * open session keeps the process alive until you call this method.
   */
  async stop(): Promise<void> {
    this.#stopped = true
    for (const end of [...this.#waiting]) end()
    for (const lock of this.#locks) lock.lose('stopped')
    await this.#opening?.catch(() => undefined)
    const session = this.#session
    this.#session = undefined
    if (session === undefined) return
    const idle = session.lease.onLoss.size === 0
    session.lease.lose('stopped')
    // Work that was told to stop may still be at it: others wait until the lease ends.
    if (!idle) return
    const request = { key: 'session', left: within(ATTEMPT_MS) }
    await quietly(this.#nodes.ask('DELETE', `/sessions/${session.number}`, request))
  }

  /**
   * Waits for a chat's turn, then runs `work`. Turns are granted in request order. Rejects with
   * `LeaseLostError` as soon as the turn is lost. Pass `turn.signal` to work that should stop then.
   */
  async withTurn<T>(
    key: string,
    work: (turn: Turn) => Promise<T>,
    options: WaitOptions = {},
  ): Promise<T> {
    const { maxWaitMs = 120_000 } = options
    let ticket: Ticket | undefined
    const why = (): string =>
      ticket === undefined
        ? `could not join the queue within ${maxWaitMs} ms: ${this.#nodes.obstacle(key)}`
        : tooLate(maxWaitMs)
    const turn = await this.#wait(key, { ...options, maxWaitMs }, why, async (signal) => {
      signal.throwIfAborted()
      ticket = await unlessAborted(signal, this.reserve(key), (late) => late.cancel())
      return await this.#granted(ticket, signal)
    })
    return await turn.run(() => work(turn))
  }

  /** Joins a chat's queue. Positions are assigned in call order. */
  reserve(key: string): Promise<Ticket> {
    const chat = canonical(key)
    const asked = this.#reserve(key, chat, this.#asked.get(chat))
    this.#asked.set(chat, asked)
    const answered = (): void => {
      if (this.#asked.get(chat) === asked) this.#asked.delete(chat)
    }
    asked.then(answered, answered)
    return asked
  }

  /** Waits for a ticket's turn. If the wait fails or is aborted, the ticket is cancelled. */
  async acquireTurn(ticket: Ticket, options: WaitOptions = {}): Promise<Turn> {
    const why = (): string => tooLate(options.maxWaitMs)
    return await this.#wait(ticket.key, options, why, (signal) => this.#granted(ticket, signal))
  }

  async #granted(ticket: Ticket, signal: AbortSignal): Promise<Turn> {
    const { session, key, seq } = ticket
    let said = ticket.said
    try {
      while (said['granted'] !== true) {
        const request = { key, attemptMs: POLL_MS + ATTEMPT_MS, signal }
        said = await session.ask('GET', `/turns/${seq}?wait_ms=${POLL_MS}`, request)
      }
      signal.throwIfAborted()
    } catch (error) {
      void ticket.cancel()
      throw error
    }
    const before = said['previous_holder']
    const holder = before === session.number ? this.replicaId : `session-${String(before)}`
    const giveBack = (): Promise<void> => ticket.cancel()
    const previous = before === null ? null : holder
    const fence = Number(said['fence'])
    const turn = new Turn(key, fence, session.lease, giveBack, this.#nodes, previous)
    return this.#report(turn, session.lease)
  }

  /** Becomes the leader for `name`, or returns `null` if any caller or process already is. */
  async tryLead(name: string): Promise<Lead | null> {
    return this.#led(await this.#take(name, this.#lead(name)))
  }

  async #lead(name: string): Promise<Lead | null> {
    const session = await this.#live(name)
    // The group gives a lead again to the session that has it; here two callers are two.
    if (session.leads.has(name)) return null
    session.leads.add(name)
    const path = `/leads/${encodeURIComponent(name)}`
    const giveBack = async (): Promise<void> => {
      await quietly(
        session.ask('DELETE', `${path}?session=${session.number}`, { key: name, once: true }),
      )
      session.leads.delete(name)
    }
    try {
      const body = { session: session.number }
      const fence = Number(
        (await session.ask('POST', path, { key: name, body, once: true }))['fence'],
      )
      return this.#report(new Lead(name, fence, session.lease, giveBack), session.lease)
    } catch (error) {
      session.leads.delete(name)
      return nullIfHeld(error)
    }
  }

  /** Waits to become the leader for `name`. */
  async lead(name: string, options: WaitOptions = {}): Promise<Lead> {
    const follows = (): void => this.#emit('follower', { name })
    return this.#led(await this.#onceFree(name, options, () => this.#lead(name), follows))
  }

  #led<L extends Lead | null>(lead: L): L {
    if (lead !== null) this.#emit('leader', { name: lead.name, fence: lead.fence })
    return lead
  }

  /**
   * Acquires a distributed lock, or returns `null` if it is already held. The lock is renewed while
   * it is held, and expires within `ttlMs` of a crash (30 s by default).
   */
  async tryLock(key: string, ttlMs?: number): Promise<Held | null> {
    return await this.#take(key, this.#lock(key, ttlMs))
  }

  async #lock(key: string, ttlMs = 30_000): Promise<Held | null> {
    this.#assertRuns(key)
    const path = `/locks/${encodeURIComponent(key)}`
    const sent = instant()
    try {
      const request = { key, left: this.#patience(), body: { ttl_ms: ttlMs }, once: true }
      const { said } = await this.#nodes.ask('POST', path, request)
      const token = String(said['token'])
      const lease = new Lease(sent, Number(said['ttl_ms']))
      const body = { token, ttl_ms: ttlMs }
      lease.keep(this.#renewal(`${path}/renew`, key, 'ttl_ms', body))
      this.#locks.add(lease)
      lease.onLoss.add(() => this.#locks.delete(lease))
      const giveBack = async (): Promise<void> => {
        // Not renewed meanwhile, so it ends in any case.
        lease.end()
        this.#locks.delete(lease)
        const mine = `${path}?token=${encodeURIComponent(token)}`
        await quietly(this.#nodes.ask('DELETE', mine, { key, left: () => lease.left() }))
      }
      return this.#report(new Held(key, Number(said['fence']), lease, giveBack), lease)
    } catch (error) {
      return nullIfHeld(error)
    }
  }

  /** Waits for a distributed lock, runs `work`, and releases the lock. */
  async withLock<T>(
    key: string,
    work: (lock: Held) => Promise<T>,
    options: WaitOptions & { ttlMs?: number } = {},
  ): Promise<T> {
    const lock = await this.#onceFree(key, options, () => this.#lock(key, options.ttlMs))
    return await lock.run(() => work(lock))
  }

  /** Returns the checkpoint for `key`. During a turn, use `turn.checkpoint` instead. */
  checkpoint(key: string): Checkpoint {
    return new Checkpoint(this.#nodes, canonical(key))
  }

  /** Adds an event listener, and returns a function that removes it. */
  on<E extends keyof MeshEvents>(event: E, listener: (payload: MeshEvents[E]) => void): () => void {
    const listeners = this.#listeners.get(event) ?? new Set()
    this.#listeners.set(event, listeners.add(listener))
    return () => void listeners.delete(listener)
  }

  #emit<E extends keyof MeshEvents>(event: E, payload: MeshEvents[E]): void {
    for (const listener of this.#listeners.get(event) ?? []) listener(payload as never)
  }

  #report<H extends Held>(held: H, lease: Lease): H {
    held.signal.addEventListener('abort', () => {
      const reason = lease.lost ?? 'expired'
      this.#emit('lease-lost', { key: held.key, fence: held.fence, holder: this.replicaId, reason })
    })
    return held
  }

  #assertRuns(key: string): void {
    if (this.#stopped) throw new LeaseLostError(key, undefined, 'stopped')
  }

  /** How long to ask for what no lease bounds; no longer once the client is stopped. */
  #patience(): () => number {
    const left = within(PATIENCE_MS)
    return () => (this.#stopped ? 0 : left())
  }

  /**
   * Does what may take long. Its signal aborts with the caller's, when the time is over, for which
   * `why` has the reason, and when the client is stopped.
   */
  async #wait<T>(
    key: string,
    { signal, maxWaitMs = Infinity }: WaitOptions,
    why: () => string,
    work: (signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const ending = new AbortController()
    const stop = (): void => ending.abort(new LeaseLostError(key, undefined, 'stopped'))
    const giveUp = (): void => ending.abort(signal?.reason)
    const late = (): void => ending.abort(new CoordinationUnavailableError(key, 'timeout', why()))
    const timer = maxWaitMs <= TIMER_MAX_MS ? setTimeout(late, maxWaitMs) : undefined
    this.#waiting.add(stop)
    signal?.addEventListener('abort', giveUp)
    if (signal?.aborted) giveUp()
    try {
      return await work(ending.signal)
    } finally {
      clearTimeout(timer)
      this.#waiting.delete(stop)
      signal?.removeEventListener('abort', giveUp)
    }
  }

  /** A lead or lock that was asked for. If the client is stopped first, it is given back. */
  #take<H extends Held>(key: string, taking: Promise<H | null>): Promise<H | null> {
    const giveBack = (late: H | null): unknown => late?.release()
    return this.#wait(key, {}, String, (signal) => unlessAborted(signal, taking, giveBack))
  }

  async #onceFree<H extends Held>(
    key: string,
    { signal, maxWaitMs = Infinity }: WaitOptions,
    take: () => Promise<H | null>,
    onHeld?: () => void,
  ): Promise<H> {
    const left = within(maxWaitMs)
    const why = (otherwise?: string): string =>
      `not acquired within ${maxWaitMs} ms: ${this.#nodes.obstacle(key, otherwise)}`
    // What is asked for is given the time to be answered, however short the wait.
    const options = { maxWaitMs: maxWaitMs + ATTEMPT_MS, ...(signal && { signal }) }
    return await this.#wait(key, options, why, async (ending) => {
      for (let first = true;; first = false) {
        ending.throwIfAborted()
        try {
          const held = await unlessAborted(ending, take(), (late) => late?.release())
          if (held !== null) return held
          if (first) onHeld?.()
        } catch (error) {
          ending.throwIfAborted()
          const passes = error instanceof CoordinationUnavailableError ||
            (error instanceof LeaseLostError && error.reason !== 'stopped')
          if (!passes || left() <= 0) throw error
        }
        if (left() <= 0) {
          throw new CoordinationUnavailableError(key, 'timeout', why('another caller holds it'))
        }
        await sleep(Math.min(left(), RETRY_MS * (0.5 + Math.random() / 2)), ending)
      }
    })
  }

  /** The session, or a new one where it is lost. */
  async #live(key: string): Promise<Session> {
    this.#assertRuns(key)
    if (this.#session !== undefined && this.#session.lease.left() > 0) return this.#session
    this.#opening ??= this.#open().finally(() => (this.#opening = undefined))
    return await this.#opening
  }

  async #open(): Promise<Session> {
    const sent = instant()
    const key = 'session'
    const body = { lease_ms: this.#leaseMs }
    const request = { key, left: this.#patience(), body, once: true }
    const { said } = await this.#nodes.ask('POST', '/sessions', request)
    const number = Number(said['session'])
    const lease = new Lease(sent, Number(said['lease_ms']))
    lease.keep(this.#renewal(`/sessions/${number}/renew`, key, 'valid_ms'))
    this.#session = new Session(this.#nodes, number, lease)
    return this.#session
  }

  #renewal(path: string, key: string, length: string, body?: unknown): Renew {
    return async (left, attemptMs) =>
      Number((await this.#nodes.ask('POST', path, { key, left, attemptMs, body })).said[length])
  }

  async #reserve(key: string, chat: string, before: Promise<unknown> | undefined): Promise<Ticket> {
    await before?.catch(() => undefined)
    const session = await this.#live(key)
    const body = { session: session.number, key: chat }
    const said = await session.ask('POST', '/turns', { key, body, once: true })
    return new Ticket(key, Number(said['ticket']), session, said)
  }
}

function nullIfHeld(error: unknown): null {
  if (error instanceof RefusedError && error.code === 'held') return null
  throw error
}

function tooLate(maxWaitMs: number | undefined): string {
  return `the turn was not granted within ${String(maxWaitMs)} ms: other callers are ahead`
}

/** What `taking` brings. If `signal` aborts first, it is given back as soon as it is there. */
async function unlessAborted<T>(
  signal: AbortSignal,
  taking: Promise<T>,
  giveBack: (late: T) => unknown,
): Promise<T> {
  let end = (): void => undefined
  const ended = new Promise<never>((_, reject) => {
    end = () => reject(signal.reason)
    signal.addEventListener('abort', end)
  })
  try {
    const taken = await Promise.race([taking, ended])
    signal.throwIfAborted()
    return taken
  } catch (error) {
    taking.then(giveBack).catch(() => undefined)
    throw error
  } finally {
    signal.removeEventListener('abort', end)
  }
}

/** For what gives something back: where that cannot be done, it ends with its lease. */
async function quietly(work: Promise<unknown>): Promise<void> {
  try {
    await work
  } catch (error) {
    if (!(error instanceof BotmeshError)) throw error
  }
}
