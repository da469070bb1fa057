/** Connects a bot to `node:http` and to fetch-style servers: authentication, limits and shutdown. */

import { Buffer } from 'node:buffer'
import { createServer } from 'node:http'

import { describe } from './errors.js'
import { type Envelope, errorReply, type Reply } from './request.js'
import type { Secret } from './secret.js'
import { signatureFault } from './signature.js'

const BODY_BYTES_MAX = 32 << 20
/** Longer than a node keeps an idle connection, so that no turn is sent on a closing one. */
const KEEP_ALIVE_MS = 120_000
const NO_SECRET = 'set BOTMESH_HANDLER_SECRET for the handler and for the nodes'
const BODY_CONSUMED = 'a body parser has consumed the request, so its signature cannot be ' +
  'verified: mount bot.listener before express.json() and similar middleware, or keep the ' +
  'raw bytes in request.rawBody'

/** The parts of `http.IncomingMessage` that the listener uses. */
export interface NodeRequest {
  readonly method?: string | undefined
  readonly headers: Record<string, string | string[] | undefined>
  readonly readableEnded: boolean
  on(event: 'data', listener: (chunk: Uint8Array) => void): unknown
  on(event: 'end' | 'close' | 'error', listener: () => void): unknown
}

/** The parts of `http.ServerResponse` that the listener uses. */
export interface NodeResponse {
  readonly headersSent: boolean
  writeHead(status: number, headers: Record<string, string>): unknown
  end(body: string): unknown
  on(event: 'close', listener: () => void): unknown
}

/** A running HTTP server. */
export interface Server {
  /** The value for the node's `--handler-url`. */
  readonly url: string
  /** Responds to new turns with 503, waits for the running turns, and stops the server. */
  close(): Promise<void>
}

/** The part of a bot that does not depend on the kind of server. */
export interface Service {
  manifest(): { revision: string; body: string }
  /** Runs a turn. `onClosed` registers a function to call if the node closes the connection. */
  turn(
    body: Uint8Array,
    onClosed: (listener: () => void) => void,
    envelope: Envelope,
  ): Promise<Reply>
  report(error: unknown): void
}

interface Incoming {
  method: string | undefined
  isBehindParser?: boolean
  header(name: string): string | undefined
  body(): Promise<Uint8Array | 'too_large' | 'consumed'>
  onClosed(listener: () => void): void
  /** Resolves when the response has been written, if the server reports that. */
  written?: Promise<void>
}

/** Serves a bot with one secret, and counts its running turns. */
export class Endpoint {
  readonly #running = new Set<Promise<unknown>>()
  #isDraining = false
  /** Whether this endpoint's own server listens on loopback. That is unknown for a mounted one. */
  #isLoopback = false
  #hasReportedParser = false

  constructor(private readonly service: Service, private readonly secret: Secret | undefined) {}

  async drain(): Promise<void> {
    this.#isDraining = true
    await Promise.allSettled(this.#running)
  }

  readonly listener = (request: NodeRequest, response: NodeResponse): void => {
    const closed = new Promise<void>((resolve) => response.on('close', resolve))
    this.#respond({
      method: request.method,
      header: (name) => request.headers[name]?.toString(),
      isBehindParser: request.readableEnded,
      body: () => readNodeBody(request),
      onClosed: (listener) => void closed.then(listener),
      written: closed,
    }).then(({ status, body, headers }) => {
      // A timeout middleware may have responded already.
      if (response.headersSent) return
      response.writeHead(status, {
        ...this.#headers(headers),
        'content-length': String(Buffer.byteLength(body)),
        ...(this.#isDraining && { connection: 'close' }),
      })
      response.end(body)
    }).catch((error: unknown) => this.service.report(error))
  }

  readonly fetch = async (request: Request): Promise<Response> => {
    const { status, body, headers } = await this.#respond({
      method: request.method,
      header: (name) => request.headers.get(name) ?? undefined,
      body: () => readFetchBody(request),
      onClosed: (listener) => {
        if (request.signal.aborted) listener()
        else request.signal.addEventListener('abort', listener)
      },
    })
    return new Response(body, { status, headers: this.#headers(headers) })
  }

  async listen(host: string, port: number): Promise<Server> {
    this.#isLoopback = ['localhost', '::1'].includes(host) || /^127(\.\d{1,3}){3}$/.test(host)
    if (this.secret === undefined && !this.#isLoopback) {
      throw new TypeError(`cannot listen on ${host} without a secret: ${NO_SECRET}`)
    }
    const server = createServer(this.listener)
    server.keepAliveTimeout = KEEP_ALIVE_MS
    await new Promise<void>((resolve, reject) => {
      server.once('error', reject).listen(port, host, resolve)
    })
    server.removeAllListeners('error').on('error', (error) => this.service.report(error))
    const bound = (server.address() as { port: number }).port
    return {
      url: `http://${host.includes(':') ? `[${host}]` : host}:${bound}/`,
      close: async () => {
        await this.drain()
        await new Promise((resolve) => {
          server.close(resolve)
          server.closeAllConnections()
        })
      },
    }
  }

  #headers(own: Reply['headers']): Record<string, string> {
    const { revision } = this.service.manifest()
    return { ...own, 'content-type': 'application/json', 'botmesh-revision': revision }
  }

  #track(work: Promise<unknown>): void {
    const remove = (): void => void this.#running.delete(work)
    this.#running.add(work)
    work.then(remove, remove)
  }

  async #respond(request: Incoming): Promise<Reply> {
    if (request.method !== 'GET' && request.method !== 'POST') {
      return errorReply(405, `unsupported method ${request.method}`, { allow: 'GET, POST' })
    }
    if (this.secret === undefined && (!this.#isLoopback || isRelayed(request))) {
      return errorReply(401, `this request needs a signature, but there is no secret: ${NO_SECRET}`)
    }
    let body
    try {
      body = request.method === 'GET' ? new Uint8Array() : await request.body()
    } catch (error) {
      return errorReply(400, `cannot read the request: ${describe(error)}`)
    }
    if (body === 'too_large') return errorReply(413, 'the request is larger than 32 MiB')
    if (body === 'consumed') {
      if (!this.#hasReportedParser) this.service.report(new Error(BODY_CONSUMED))
      this.#hasReportedParser = true
      // This status uses no attempt, so the messages wait for the corrected program.
      return errorReply(503, BODY_CONSUMED)
    }
    const fault = this.secret && signatureFault(this.secret.keys(), request.header, body)
    if (fault !== undefined) return errorReply(401, fault)
    if (request.method === 'GET') return { status: 200, body: this.service.manifest().body }
    // Only after the body was read, because the node treats a reset connection as a crash.
    if (this.#isDraining) return errorReply(503, 'the handler is shutting down')
    const turn = this.service.turn(body, request.onClosed, {
      traceparent: request.header('traceparent'),
      isBehindParser: request.isBehindParser === true,
    })
    this.#track(request.written ?? turn)
    return turn
  }
}

/** A proxy or a browser on this machine connects from loopback, but acts for a remote party. */
function isRelayed(request: Incoming): boolean {
  const names = ['forwarded', 'x-forwarded-for', 'x-real-ip', 'origin']
  return names.some((name) => request.header(name) !== undefined)
}

function readNodeBody(request: NodeRequest): ReturnType<Incoming['body']> {
  if (request.readableEnded) {
    // Parsed JSON is of no use: serializing it again does not always restore the signed bytes.
    const { rawBody, body } = request as { rawBody?: unknown; body?: unknown }
    const raw = rawBody ?? body
    if (typeof raw === 'string') return Promise.resolve(Buffer.from(raw))
    return Promise.resolve(raw instanceof Uint8Array ? raw : 'consumed')
  }
  return new Promise((resolve, reject) => {
    const chunks: Uint8Array[] = []
    let size = 0
    request.on('data', (chunk) => {
      size += chunk.length
      if (size <= BODY_BYTES_MAX) chunks.push(chunk)
      else resolve('too_large')
    })
    request.on('end', () => resolve(Buffer.concat(chunks)))
    request.on('error', () => reject(new Error('the connection closed')))
  })
}

async function readFetchBody(request: Request): ReturnType<Incoming['body']> {
  if (request.bodyUsed) return 'consumed'
  const reader = request.body?.getReader()
  const chunks: Uint8Array[] = []
  for (let size = 0; size <= BODY_BYTES_MAX;) {
    const chunk = (await reader?.read())?.value
    if (chunk === undefined) return Buffer.concat(chunks)
    chunks.push(chunk)
    size += chunk.length
  }
  await reader?.cancel()
  return 'too_large'
}
