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
  readonly isInRace: boolean
  /** Whether the handler awaits this code, or `undefined` if the runtime does not show that. */
  readonly isAttached: boolean | undefined
}

/** Runs the author's function under a known frame. Minifiers preserve the name of a method. */
export const { botmeshRoot } = {
  async botmeshRoot<T>(work: () => T | PromiseLike<T>): Promise<T> {
    return await work()
  },
}

const { botmeshRace } = {
  async botmeshRace(winner: Promise<unknown>): Promise<unknown> {
    return await winner
  },
}

const nativeRace = Promise.race
let watchers = 0

function watchedRace(this: PromiseConstructor, entrants: unknown[]): Promise<unknown> {
  const winner = nativeRace.call(this, entrants)
  return this === Promise ? botmeshRace(winner) : winner
}

/** Gives `Promise.race` a stack frame while `work` runs. V8 has frames only for the other combinators. */
export async function watchRaces(work: () => Promise<void>): Promise<void> {
  if (Promise.race === nativeRace) Reflect.set(Promise, 'race', watchedRace)
  watchers += 1
  try {
    await work()
  } finally {
    if (--watchers === 0 && Promise.race === watchedRace) Reflect.set(Promise, 'race', nativeRace)
  }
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
  const own = all.slice(0, root < 0 ? undefined : root)
  const tasks = own.filter((frame) => typeof frame.getPromiseIndex?.() === 'number')
  return {
    lane: tasks.map((frame) => frame.getPromiseIndex?.()).reverse().join('.'),
    isInRace: tasks.some((frame) => frame.getFunctionName() === 'any') ||
      own.some((frame) => frame.getFunctionName() === 'botmeshRace'),
    isAttached: all.length === 0 || 'bun' in process.versions ? undefined : root >= 0,
  }
}

/** Returns whether `Promise.race` or `Promise.any` has called the caller with this listener. */
export function isRacing(listener: unknown): boolean {
  return String(listener).includes('[native code]') &&
    ['race', 'any'].includes(frames(4)[3]?.getFunctionName() ?? '')
}
