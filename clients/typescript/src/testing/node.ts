/** A real node in a temporary directory. */

import { type ChildProcess, spawn } from 'node:child_process'
import { randomInt, randomUUID } from 'node:crypto'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { resolve as absolute } from 'node:path'
import process from 'node:process'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'

import { BotmeshError } from '../errors.js'

const START_MS = 60_000
const RETRY_MS = 20
const LOG_CHARS_MAX = 4000
/** Below the ports of outgoing connections, so that a restarted node finds its ports free. */
const PORTS = [24_000, 32_000] as const
const PORT_ATTEMPTS_MAX = 100

export interface NodeOptions {
  /** The `botmesh` program. Defaults to `BOTMESH_BINARY`, this package's copy, or the one in `PATH`. */
  binary?: string
  /** Further flags for `botmesh run`. */
  flags?: readonly string[]
  /** How long a user waits for a reply. Defaults to 15 seconds. */
  timeoutMs?: number
}

/** A cluster of one node that sends its turns to a handler. */
export class LocalNode {
  readonly signalToken = randomUUID()
  readonly timeoutMs: number
  /** The end of the node's output. */
  log = ''
  readonly #directory = mkdtempSync(`${tmpdir()}/botmesh-test-`)
  #ports: [number, number] | undefined
  #running: { child: ChildProcess; closed: Promise<void> } | undefined

  constructor(
    readonly handler: { url: string; secret: string },
    private readonly options: NodeOptions,
  ) {
    this.timeoutMs = options.timeoutMs ?? 15_000
    process.on('exit', this.#remove)
  }

  /** The URL of the node's public listener, without a trailing slash. */
  get url(): string {
    return `http://127.0.0.1:${this.#ports?.[0]}`
  }

  /** Starts the node, and waits until it accepts messages. */
  async start(): Promise<void> {
    const [publicPort, clusterPort] = this.#ports ??= [await freePort(), await freePort()]
    const binary = this.options.binary ?? findBinary()
    const flags = {
      name: 'test',
      dir: `${this.#directory}/data`,
      public: `127.0.0.1:${publicPort}`,
      cluster: `127.0.0.1:${clusterPort}`,
      'handler-url': this.handler.url,
      'webchat-uploads': '8MiB',
    }
    const args = Object.entries(flags).flatMap(([name, value]) => [`--${name}`, value])
    // The developer's settings could connect the node to real platforms.
    const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith('BOTMESH_'))
    const path = binary.includes('/') ? absolute(binary) : binary
    const child = spawn(path, ['run', '--bootstrap', ...args, ...this.options.flags ?? []], {
      cwd: this.#directory,
      env: {
        ...Object.fromEntries(inherited),
        BOTMESH_HANDLER_SECRET: this.handler.secret,
        BOTMESH_SIGNAL_TOKEN: this.signalToken,
      },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const append = (text: string): void => void (this.log = (this.log + text).slice(-LOG_CHARS_MAX))
    for (const output of [child.stdout, child.stderr]) {
      output?.setEncoding('utf8').on('data', append)
    }
    child.on(
      'error',
      ({ message }) => append(`${message}: set BOTMESH_BINARY to the botmesh program`),
    )
    let isAlive = true
    const closed = new Promise((resolve) => child.on('close', resolve)).then(() => {
      isAlive = false
    })
    this.#running = { child, closed }

    for (const deadline = Date.now() + START_MS; isAlive && Date.now() < deadline;) {
      if (await this.#isAvailable()) return
      await sleep(RETRY_MS)
    }
    throw this.error('the node did not start')
  }

  /** Kills the node with SIGKILL, and keeps its data. */
  async kill(): Promise<void> {
    this.#running?.child.kill('SIGKILL')
    await this.#running?.closed
  }

  /** Kills the node, and deletes its data. */
  async close(): Promise<void> {
    await this.kill()
    process.off('exit', this.#remove)
    this.#remove()
  }

  error(what: string): Error {
    return new BotmeshError(`${what}. The node's log ends with:\n${this.log}`)
  }

  /** Sends a request, and retries it while the node is unavailable. */
  async request(path: string, init: RequestInit = {}): Promise<Response> {
    let failure = ''
    for (const deadline = Date.now() + this.timeoutMs; Date.now() < deadline;) {
      const signal = timeout(this.timeoutMs)
      // After a restart, a pooled connection can still lead to the killed process.
      const response = await fetch(this.url + path, { signal, ...init }).catch(String)
      if (typeof response === 'string') failure = response
      else if (response.ok) return response
      else {
        failure = `status ${response.status}: ${await response.text()}`
        if (response.status !== 503) break
      }
      await sleep(RETRY_MS)
    }
    throw this.error(`the request for ${path} failed with ${failure}`)
  }

  /** Yields the data of the chat page's events of one type, until the timeout. */
  async *events(query: string, type: string): AsyncGenerator<unknown> {
    const abort = new AbortController()
    const timer = setTimeout(() => abort.abort(), this.timeoutMs)
    try {
      while (!abort.signal.aborted) {
        const url = `${this.url}/webchat/events?${query}`
        const response = await fetch(url, { signal: abort.signal }).catch(() => undefined)
        let event = ''
        for await (const line of lines(response)) {
          if (line.startsWith('event:')) event = line.slice('event:'.length).trim()
          if (line.startsWith('data:') && event === type) {
            yield JSON.parse(line.slice('data:'.length))
          }
        }
        await sleep(RETRY_MS)
      }
    } finally {
      clearTimeout(timer)
      abort.abort()
    }
  }

  async #isAvailable(): Promise<boolean> {
    try {
      const signal = timeout(this.timeoutMs)
      const response = await fetch(`${this.url}/webchat/nodes`, { signal })
      return (await response.json() as { available?: boolean }).available === true
    } catch {
      return false
    }
  }

  readonly #remove = (): void => {
    this.#running?.child.kill('SIGKILL')
    rmSync(this.#directory, { recursive: true, force: true, maxRetries: 3 })
  }
}

/** Yields the lines of a response until it ends or its connection breaks. */
async function* lines(response: Response | undefined): AsyncGenerator<string, void, undefined> {
  const reader = response?.body?.pipeThrough(new TextDecoderStream()).getReader()
  for (let rest = '';;) {
    const text = (await reader?.read().catch(() => undefined))?.value
    if (text === undefined) return
    const complete = (rest + text).split('\n')
    rest = complete.pop() ?? ''
    yield* complete
  }
}

/** `AbortSignal.timeout`, which TypeScript 4.8 does not declare. */
function timeout(ms: number): AbortSignal {
  return (AbortSignal as unknown as { timeout(ms: number): AbortSignal }).timeout(ms)
}

function findBinary(): string {
  const packaged = `../../native/${process.platform}-${process.arch}/botmesh`
  const path = fileURLToPath(new URL(packaged, import.meta.url))
  return process.env['BOTMESH_BINARY'] || (existsSync(path) ? path : 'botmesh')
}

async function freePort(): Promise<number> {
  for (let attempt = 0; attempt < PORT_ATTEMPTS_MAX; attempt += 1) {
    const [port, probe] = [randomInt(...PORTS), createServer()]
    const isFree = await new Promise((resolve) => {
      probe.once('error', () => resolve(false))
      probe.listen(port, '127.0.0.1', () => probe.close(() => resolve(true)))
    })
    if (isFree) return port
  }
  throw new BotmeshError(`no port from ${PORTS[0]} to ${PORTS[1]} is free`)
}
