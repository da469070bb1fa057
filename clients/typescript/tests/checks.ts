/**
 * What a client does when the group refuses, falls silent or is left, each checked by itself.
 *
 * The group is a real one. What it cannot be brought to here, a full table or a lost answer, is done
 * between it and the client.
 */

import {
  CoordinationUnavailableError,
  LeaseLostError,
  Mesh,
  RevisionMismatchError,
} from '../src/index.js'
import { PATIENCE_MS } from '../src/held.js'

type Send = () => Promise<Response>
type Check = (mesh: Mesh, other: Mesh, chat: string) => Promise<void>

/** While `work` runs, `rule` answers the clients; it may send a request on to the group. */
async function between(
  rule: (method: string, what: string, send: Send) => Promise<Response>,
  work: () => Promise<unknown>,
): Promise<void> {
  const real = globalThis.fetch
  globalThis.fetch = (url, init) =>
    rule(init?.method ?? '', String(url).split(/[/?]/)[5] ?? '', () => real(url, init))
  try {
    await work()
  } finally {
    globalThis.fetch = real
  }
}

/** The group does what `work` asks, but no answer comes for as long as the client asks. */
async function withoutAnswers(work: () => Promise<unknown>): Promise<void> {
  const real = performance.now.bind(performance)
  let skipped = 0
  performance.now = () => real() + skipped
  const lose = async (_method: string, _what: string, send: Send): Promise<Response> => {
    await send()
    skipped += PATIENCE_MS
    throw new TypeError('the answer was lost')
  }
  try {
    await between(lose, work)
  } finally {
    performance.now = real
  }
}

function assert(holds: boolean, why: unknown): asserts holds {
  if (!holds) throw new Error(`that is wrong: ${String(why)}`)
}

/** How it failed. */
async function fails<E>(
  kind: abstract new (...args: never[]) => E,
  work: Promise<unknown>,
): Promise<E> {
  const error: unknown = await work.then(() => 'it did not fail', (error: unknown) => error)
  assert(error instanceof kind, error)
  return error
}

function nothing(): Promise<void> {
  return Promise.resolve()
}

/** Who waited in vain is told what the group said. */
async function aFullGroupIsNamed(mesh: Mesh, _other: Mesh, chat: string): Promise<void> {
  const message = 'the queue of this key is full'
  const body = JSON.stringify({ error: 'queue_full', message })
  const refuse = (method: string, what: string, send: Send): Promise<Response> =>
    method === 'POST' && ['turns', 'leads', 'locks'].includes(what)
      ? Promise.resolve(new Response(body, { status: 429 }))
      : send()
  await between(refuse, async () => {
    const options = { maxWaitMs: 1000 }
    const waiting = [
      mesh.withTurn(chat, nothing, options),
      // It waits for the first to get its place.
      mesh.withTurn(chat, nothing, options),
      mesh.lead(chat, options),
      mesh.withLock(chat, nothing, options),
    ]
    const failed = waiting.map((work) => fails(CoordinationUnavailableError, work))
    for (const error of await Promise.all(failed)) {
      assert(error.reason === 'timeout' && error.message.includes(message), error)
    }
  })
}

/** Also where it is repeated after a refusal. */
async function aSaveGoesOnlyOverWhatWasLoaded(
  mesh: Mesh,
  other: Mesh,
  chat: string,
): Promise<void> {
  const [mine, theirs] = [mesh.checkpoint(chat), other.checkpoint(chat)]
  await mine.save(5)
  await theirs.load()
  await theirs.save(6)
  for (let time = 0; time < 2; time += 1) {
    await fails(RevisionMismatchError, mine.save(6))
    await fails(RevisionMismatchError, mine.clear())
  }
  assert(await mine.load() === 6, 'what is there')
  await mine.save(7)
}

/** The same one again is known to be done; another value would go over what is not known. */
async function aSaveWithoutAnAnswerIsDoneOnce(
  mesh: Mesh,
  other: Mesh,
  chat: string,
): Promise<void> {
  const [mine, theirs] = [mesh.checkpoint(chat), other.checkpoint(chat)]
  const lost = (value: string): Promise<void> =>
    withoutAnswers(() => fails(CoordinationUnavailableError, mine.save(value)))
  assert(await mine.load() === undefined, 'there is nothing')
  await lost('a')
  await fails(RevisionMismatchError, mine.clear())
  await mine.save('a')
  await mine.save('b')
  await lost('c')
  for (let time = 0; time < 2; time += 1) await fails(RevisionMismatchError, mine.save('d'))
  assert(await theirs.load() === 'c', 'it was done')
  // What was loaded since is decided anew, also if it is the same.
  await theirs.clear()
  assert(await mine.load() === undefined, 'it was cleared')
  await lost('c')
  await theirs.load()
  await theirs.clear()
  assert(await mine.load() === undefined, 'it was cleared again')
  await mine.save('c')
  assert(await theirs.load() === 'c', 'it was done anew')
}

/** Not even one that could not be sent. */
async function noErrorTellsTheSecret(): Promise<void> {
  for (const secret of ['hush hush', 'hush\0', 'hüsh']) {
    const made = nothing().then(() => new Mesh({ nodes: 'n', secret, prefix: 'checks' }))
    const error = await fails(TypeError, made)
    assert(!error.message.includes('sh'), error)
  }
}

/** A turn that waits for its place keeps to its time and its signal, and gives back what comes late. */
async function aPlaceThatComesLateIsGivenBack(
  mesh: Mesh,
  other: Mesh,
  chat: string,
): Promise<void> {
  await mesh.start()
  let answer = (): void => undefined
  const late = new Promise<void>((resolve) => (answer = resolve))
  const hold = async (_method: string, what: string, send: Send): Promise<Response> => {
    const answered = await send()
    if (what === 'turns') await late
    return answered
  }
  await between(hold, async () => {
    const timed = mesh.withTurn(chat, nothing, { maxWaitMs: 100 })
    const error = await fails(CoordinationUnavailableError, timed)
    assert(error.reason === 'timeout', error)
    const giving = new AbortController()
    const given = mesh.withTurn(chat, nothing, { signal: giving.signal })
    giving.abort(new RangeError('enough'))
    await fails(RangeError, given)
    answer()
  })
  await other.withTurn(chat, nothing)
}

/** And the client lives again only when it is started. */
async function aStopEndsAllWaiting(mesh: Mesh, other: Mesh, chat: string): Promise<void> {
  const rights = (): Promise<unknown>[] => [
    mesh.withTurn(chat, nothing),
    mesh.lead(chat),
    mesh.withLock(chat, nothing),
  ]
  const stopped = async (works: Promise<unknown>[]): Promise<void> => {
    for (const error of await Promise.all(works.map((work) => fails(LeaseLostError, work)))) {
      assert(error.reason === 'stopped' && error.message.includes('was stopped'), error)
    }
  }
  const asked = new Set<string>()
  let all = (): void => undefined
  const wait = new Promise<void>((resolve) => (all = resolve))
  const watch = async (_method: string, what: string, send: Send): Promise<Response> => {
    const answered = await send()
    asked.add(what)
    if (['turns', 'leads', 'locks'].every((kind) => asked.has(kind))) all()
    return answered
  }
  const lead = await other.lead(chat)
  await other.withTurn(chat, () =>
    other.withLock(chat, () =>
      between(watch, async () => {
        const ended = stopped(rights())
        await wait
        await mesh.stop()
        await ended
      })))
  await lead.release()
  await stopped(rights())
  await mesh.start()
  await Promise.all(rights())
}

export const CHECKS: Check[] = [
  aFullGroupIsNamed,
  aSaveGoesOnlyOverWhatWasLoaded,
  aSaveWithoutAnAnswerIsDoneOnce,
  noErrorTellsTheSecret,
  aPlaceThatComesLateIsGivenBack,
  aStopEndsAllWaiting,
]
