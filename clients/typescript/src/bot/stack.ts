/** Reads from V8's asynchronous stack traces how the current code is awaited. */

import process from 'node:process'

const FRAMES_MAX = 200

interface Frame {
  getFunctionName(): string | null
  getPromiseIndex?(): number | null
}

export interface Origin {
  /** The task's index in each enclosing `Promise.all`, such as `0.2`. It is empty outside one. */
  readonly lane: string
  readonly isInAny: boolean
  /** Whether the handler awaits this code, or `undefined` if the runtime does not show that. */
  readonly isAttached: boolean | undefined
}

/** Runs the author's function under a known frame. Minifiers preserve the name of a method. */
export const { botmeshRoot } = {
  async botmeshRoot<T>(work: () => T | PromiseLike<T>): Promise<T> {
    return await work()
  },
}

function frames(limit: number): Frame[] {
  const { prepareStackTrace, stackTraceLimit } = Error as unknown as Record<string, unknown>
  Reflect.set(Error, 'prepareStackTrace', (_: unknown, all: Frame[]) => all)
  Reflect.set(Error, 'stackTraceLimit', limit)
  const stack: unknown = new Error().stack
  Reflect.set(Error, 'prepareStackTrace', prepareStackTrace)
  Reflect.set(Error, 'stackTraceLimit', stackTraceLimit)
  return Array.isArray(stack) ? stack : []
}

export function origin(): Origin {
  const all = frames(FRAMES_MAX)
  const root = all.findIndex((frame) => frame.getFunctionName() === 'botmeshRoot')
  const tasks = all.slice(0, root < 0 ? undefined : root)
    .filter((frame) => typeof frame.getPromiseIndex?.() === 'number')
  return {
    lane: tasks.map((frame) => frame.getPromiseIndex?.()).reverse().join('.'),
    isInAny: tasks.some((frame) => frame.getFunctionName() === 'any'),
    isAttached: all.length === 0 || 'bun' in process.versions ? undefined : root >= 0,
  }
}

/** Returns whether `Promise.race` or `Promise.any` has called the caller with this listener. */
export function isRacing(listener: unknown): boolean {
  return String(listener).includes('[native code]') &&
    ['race', 'any'].includes(frames(4)[3]?.getFunctionName() ?? '')
}
