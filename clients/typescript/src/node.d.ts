/** What is used of Node beside the web's own names, so that the build needs no packages. */

declare module 'node:async_hooks' {
  export class AsyncLocalStorage<T> {
    getStore(): T | undefined
    run<R>(store: T, callback: () => R): R
  }
}

declare module 'node:buffer' {
  export interface Buffer extends Uint8Array {
    toString(encoding?: 'base64'): string
  }
  export const Buffer: {
    from(data: Uint8Array | string, encoding?: 'base64'): Buffer
    compare(a: Uint8Array, b: Uint8Array): number
    concat(chunks: Uint8Array[]): Buffer
    byteLength(text: string): number
  }
}

declare module 'node:child_process' {
  interface Output {
    setEncoding(encoding: 'utf8'): this
    on(event: 'data', listener: (text: string) => void): this
  }
  export interface ChildProcess {
    readonly stdout: Output | null
    readonly stderr: Output | null
    kill(signal: 'SIGKILL' | 'SIGTERM'): boolean
    on(event: 'error', listener: (error: Error) => void): this
    on(event: 'close', listener: (code: number | null, signal: string | null) => void): this
  }
  export function spawn(
    command: string,
    args: string[],
    options: { cwd?: string; env: Record<string, string | undefined>; stdio: string[] },
  ): ChildProcess
}

declare module 'node:crypto' {
  interface Hash {
    update(data: Uint8Array | string): Hash
    digest(encoding: 'base64' | 'hex'): string
  }
  export function createHash(algorithm: 'sha256'): Hash
  export function createHmac(algorithm: 'sha256', key: Uint8Array): Hash
  export function randomInt(min: number, max: number): number
  export function randomUUID(): string
  export function timingSafeEqual(one: Uint8Array, other: Uint8Array): boolean
}

declare module 'node:fs' {
  export function existsSync(path: string): boolean
  export function mkdtempSync(prefix: string): string
  export function readFileSync(path: string, encoding: 'utf8'): string
  export function rmSync(
    path: string,
    options: { recursive: true; force: true; maxRetries: number },
  ): void
}

declare module 'node:http' {
  export interface IncomingMessage extends AsyncIterable<Uint8Array> {
    readonly method?: string | undefined
    readonly headers: Record<string, string | string[] | undefined>
    readonly readableEnded: boolean
    on(event: 'data', listener: (chunk: Uint8Array) => void): this
    on(event: 'end' | 'close' | 'error', listener: () => void): this
  }
  export interface ServerResponse {
    readonly headersSent: boolean
    writeHead(status: number, headers?: Record<string, string>): this
    write(text: string): boolean
    end(body?: string): this
    on(event: 'close', listener: () => void): this
  }
  export interface Server {
    keepAliveTimeout: number
    address(): { port: number } | string | null
    listen(port: number, host: string, listening: () => void): this
    close(closed: (error?: Error) => void): this
    closeAllConnections(): void
    on(event: 'error', listener: (error: Error) => void): this
    once(event: 'error', listener: (error: Error) => void): this
    removeAllListeners(event: 'error'): this
  }
  export function createServer(
    listener?: (request: IncomingMessage, response: ServerResponse) => void,
  ): Server
}

declare module 'node:os' {
  export function tmpdir(): string
  export function uptime(): number
}

declare module 'node:path' {
  export function resolve(path: string): string
}

declare module 'node:process' {
  interface Process {
    readonly arch: string
    readonly argv: string[]
    readonly env: Record<string, string | undefined>
    readonly execPath: string
    readonly platform: string
    readonly versions: Record<string, string | undefined>
    on(event: 'SIGINT' | 'SIGTERM' | 'exit', listener: () => void): this
    off(event: 'SIGINT' | 'SIGTERM' | 'exit', listener: () => void): this
  }
  const process: Process
  export default process
}

declare module 'node:timers/promises' {
  export function setImmediate(): Promise<void>
  export function setTimeout(ms: number): Promise<void>
}

declare module 'node:url' {
  export function fileURLToPath(url: URL): string
}

declare module 'node:util' {
  export function isDeepStrictEqual(one: unknown, other: unknown): boolean
}
