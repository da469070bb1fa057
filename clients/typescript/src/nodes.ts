/**
 * Asks the group, through whichever node answers.
 *
 * Problem: a lost answer leaves open whether the thing was done. So only requests that may be
 * repeated are sent from here: those that read, those that do the same when done twice (renew a
 * lease, end a ticket that is never used again), and those under an `Idempotency-Key`, which the
 * group runs once however often and wherever it is asked.
 */

import { randomUUID } from 'node:crypto'

import { CoordinationUnavailableError, RefusedError, RevisionMismatchError } from './errors.js'
import { sleep } from './lease.js'

/** A node holds a request for up to 5 s while its group elects; another may know sooner. */
export const ATTEMPT_MS = 3000
/** How long to wait once no node could do it, where none says how long. */
const PAUSE_MS = 100
/** Statuses after which the same request may be done elsewhere or later. */
const AGAIN = [429, 502, 503, 504]

/** What the API answers; which fields there are depends on the request. */
export type Said = Record<string, unknown>

export interface Request {
  /** Names the thing in errors. */
  key: string
  /** Milliseconds for which to go on. */
  left: () => number
  body?: unknown
  headers?: Record<string, string>
  /** Sends an `Idempotency-Key`. */
  once?: boolean
  /** How long one node may take. */
  attemptMs?: number
  /** Ends the request, whatever became of it. */
  signal?: AbortSignal | undefined
}

export interface Answer {
  said: Said
  etag: string | undefined
}

/** The nodes of a group. All start with the one that answered last. */
export class Nodes {
  readonly #urls: string[]
  readonly #secret: string
  readonly #base: string
  /** What each request under way was told last instead of being done. */
  readonly #told = new Map<Request, string>()
  #first = 0

  constructor(nodes: string | readonly string[], secret: string, prefix: string) {
    const listed = typeof nodes === 'string' ? nodes.split(',') : nodes
    this.#urls = listed.map((url) => url.trim()).filter((url) => url !== '').map(origin)
    if (this.#urls.length === 0) {
      throw new TypeError('no nodes specified: pass at least one address, such as http://HOST:9101')
    }
    this.#secret = inUse(secret)
    this.#base = `/v1/${encodeURIComponent(prefix)}`
  }

  /** What keeps a request for `key` from being done, for the error of one who waits for it. */
  obstacle(key: string, otherwise = 'no node has responded yet'): string {
    const told = new Map(Array.from(this.#told, ([request, why]) => [request.key, why]))
    // Most need a session first.
    return told.get(key) ?? told.get('session') ?? otherwise
  }

  /** Asks until a node answers for certain, or no time is left. */
  async ask(method: string, path: string, request: Request): Promise<Answer> {
    try {
      return await this.#ask(method, path, request)
    } finally {
      this.#told.delete(request)
    }
  }

  async #ask(method: string, path: string, request: Request): Promise<Answer> {
    const headers: Record<string, string> = {
      ...request.headers,
      authorization: `Bearer ${this.#secret}`,
    }
    if (request.once) headers['idempotency-key'] = randomUUID()
    if (request.body !== undefined) headers['content-type'] = 'application/json'
    const body = request.body === undefined ? null : JSON.stringify(request.body)
    let full = false
    let why = 'the timeout expired before a request was sent'
    let index = this.#first
    for (let tried = 1, left = request.left(); left > 0; tried += 1, left = request.left()) {
      const url = this.#urls[index] ?? ''
      let pause = PAUSE_MS
      full = false
      try {
        const time = Math.min(left, request.attemptMs ?? ATTEMPT_MS)
        const init = { method, headers, body }
        const { status, said, etag } = await attempt(
          url + this.#base + path,
          init,
          time,
          request.signal,
        )
        if (status < 300) return { said, etag }
        why = `${url} responded: ${String(said['message'] ?? status)}`
        if (!AGAIN.includes(status)) throw refusal(request.key, status, said)
        pause = Number(said['retry_after_ms'] ?? PAUSE_MS)
        full = status === 429
      } catch (error) {
        request.signal?.throwIfAborted()
        if (error instanceof RefusedError) throw error
        why = `${url}: ${cause(error)}`
      }
      this.#told.set(request, why)
      // Unless another call has found a better one meanwhile.
      const next = (index + 1) % this.#urls.length
      if (this.#first === index) this.#first = next
      index = next
      if (tried % this.#urls.length === 0) {
        const most = Math.max(request.left(), 0)
        await sleep(Math.min(most, pause * (0.5 + Math.random() / 2)), request.signal)
      }
    }
    // A group that is full runs well.
    const hint = full
      ? ''
      : '; check that a majority of the nodes is up and that these are cluster addresses'
    const reason = `no node completed the request in time (${why})${hint}`
    throw new CoordinationUnavailableError(request.key, 'unavailable', reason)
  }
}

/** The first line of the secret's file; there are more while the group changes its secret. */
function inUse(secrets: string): string {
  const secret = secrets.split('\n').map((line) => line.trim()).find((line) => line !== '') ?? ''
  if (!/^[!-~]+$/.test(secret)) {
    // It says nothing of what was given: that may be most of a secret.
    throw new TypeError('invalid cluster secret: expected printable ASCII without whitespace')
  }
  return secret
}

function origin(address: string): string {
  try {
    const url = new URL(address.includes('://') ? address : `http://${address}`)
    if (url.protocol === 'http:' || url.protocol === 'https:') return url.origin
  } catch {
    // Said below.
  }
  throw new TypeError(`invalid node address "${address}": use http://HOST:PORT`)
}

/** Sends a request once. */
async function attempt(
  url: string,
  init: RequestInit,
  timeMs: number,
  signal: AbortSignal | undefined,
): Promise<Answer & { status: number }> {
  const ending = new AbortController()
  const end = (): void => ending.abort(new Error(`no response within ${Math.round(timeMs)} ms`))
  const timer = setTimeout(end, timeMs)
  signal?.addEventListener('abort', end)
  try {
    signal?.throwIfAborted()
    const answer = await fetch(url, { ...init, redirect: 'manual', signal: ending.signal })
    const text = await answer.text()
    return {
      status: answer.status,
      said: parse(text),
      etag: answer.headers.get('etag') ?? undefined,
    }
  } finally {
    clearTimeout(timer)
    signal?.removeEventListener('abort', end)
  }
}

function parse(text: string): Said {
  try {
    return text === '' ? {} : (JSON.parse(text) as Said)
  } catch {
    // From a proxy, say.
    return { message: 'the response is not JSON' }
  }
}

function refusal(key: string, status: number, said: Said): RefusedError {
  const code = String(said['error'] ?? status)
  const kind = code === 'revision_mismatch' ? RevisionMismatchError : RefusedError
  return new kind(key, status, code, String(said['message'] ?? 'no reason given'))
}

/** What fetch hides behind `fetch failed`. */
function cause(error: unknown): string {
  const inner = error instanceof Error && error.cause !== undefined ? error.cause : error
  return inner instanceof Error ? inner.message : String(inner)
}
