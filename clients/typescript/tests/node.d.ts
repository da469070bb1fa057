/** The parts of Node's test runner that the tests use. */

declare module 'node:test' {
  export interface TestContext {
    after(hook: () => unknown): void
    test(name: string, run: (t: TestContext) => unknown): Promise<void>
  }
  export function test(name: string, run: (t: TestContext) => unknown): Promise<void>
}

declare module 'node:assert/strict' {
  export function deepEqual(actual: unknown, expected: unknown): void
  export function equal(actual: unknown, expected: unknown): void
  export function match(actual: string, expected: RegExp): void
  export function ok(value: unknown): asserts value
  export function rejects(promise: Promise<unknown>, expected: RegExp): Promise<void>
  export function throws(run: () => unknown, expected: RegExp): void
}

declare module 'node:module' {
  export function createRequire(url: string): (name: string) => unknown
}

declare module 'node:fs' {
  export function appendFileSync(path: string, text: string): void
}
