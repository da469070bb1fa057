/** How the SDK treats awkward handlers, against a real node. */

import { deepEqual, equal, match, ok, rejects } from 'node:assert/strict'
import { Buffer } from 'node:buffer'
import { createServer } from 'node:http'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'

import { Bot, NoRetryError, TurnEndedError } from '../src/index.js'
import { TestBot, type User } from '../src/testing/index.js'

/** A promise with its `resolve` function. */
function deferred<T = void>(): { promise: Promise<T>; resolve: (value: T) => void } {
  let resolve: (value: T) => void = () => undefined
  const promise = new Promise<T>((own) => (resolve = own))
  return { promise, resolve }
}

test('turns', async (t) => {
  const errors: string[] = []
  const bot = new Bot<{ count: number }>({
    failureMessage: 'failed',
    onError: (error) => void errors.push(String(error)),
  })
  const node = await TestBot.start(bot, { timeoutMs: 60_000 })
  t.after(() => node.stop())
  /** Adds a handler, and sends it a message from a new user. */
  const start = async (
    name: string,
    handler: Parameters<typeof bot.onCommand>[1],
  ): Promise<User> => {
    errors.length = 0
    bot.onCommand(name, handler)
    await node.user(name).says(`/${name}`)
    return node.user(name)
  }

  await t.test('catch and finally do not see a suspension', async () => {
    const seen: string[] = []
    const stubborn = bot.conversation('stubborn', async (c) => {
      while (true) {
        try {
          return `hello ${await c.ask('name?')}`
        } catch {
          seen.push('catch')
        } finally {
          seen.push('finally')
        }
      }
    })
    const user = await start('stubborn', (ctx) => ctx.enter(stubborn))
    await user.hears('name?')
    await user.says('Ann')
    await user.hears('hello Ann')
    deepEqual([seen, errors], [['finally'], []])
  })

  await t.test('concurrent calls run in order, also in a replay', async () => {
    const made: string[] = []
    const make = (name: string, ms: number) => async (): Promise<Date> => {
      await sleep(ms)
      made.push(name)
      return new Date(ms)
    }
    const together = bot.conversation('together', async (c) => {
      const [a, b, first, second]: string[] = await Promise.all([
        c.once('a', make('a', 20)),
        c.once('b', make('b', 0)),
        c.ask('first?'),
        c.ask('second?'),
      ])
      return `${a?.slice(-5)} ${b?.slice(-5)} ${first} ${second}`
    })
    const user = await start('together', (ctx) => ctx.enter(together))
    await user.hears('first?')
    await user.says('x')
    await user.hears('second?')
    await user.says('y')
    await user.hears('.020Z .000Z x y')
    deepEqual(made, ['a', 'b'])
  })

  await t.test('a check runs once for each answer, and exhausted attempts end the conversation', async () => {
    const checked: number[] = []
    const even = bot.conversation('even', async (c) => {
      const check = (n: number): string | undefined => checked.push(n) && n % 2 ? 'odd' : undefined
      await c.say(`got ${await c.askInteger('even?', { check, attempts: 2 })}`)
      await c.askInteger('again?', { check, attempts: 2 })
      return 'unreachable'
    })
    const user = await start('even', (ctx) => ctx.enter(even))
    await user.hears('even?')
    await user.says('1')
    await user.hears('odd')
    await user.says('2')
    await user.hears('got 2')
    await user.hears('again?')
    await user.says('3')
    await user.hears('odd')
    await user.says('5')
    await user.says('/even')
    await user.hears('even?')
    deepEqual([checked, errors], [[1, 2, 3, 5], []])
  })

  await t.test('a recorded object has the same key order in every run', async () => {
    const menu = { drinks: { tea: 1, '😀': 2, '！': 3, coffee: 4 } }
    const quantities = bot.conversation('quantities', async (c) => {
      const { drinks } = await c.once('menu', () => menu)
      for (const drink of Object.keys(drinks)) await c.ask(drink)
      return 'done'
    })
    const user = await start('quantities', (ctx) => ctx.enter(quantities))
    for (const drink of ['coffee', 'tea', '！', '😀']) {
      await user.hears(drink)
      await user.says('1')
    }
    await user.hears('done')
    deepEqual(errors, [])
  })

  await t.test('calls that are not awaited finish before the turn', async () => {
    const user = await start('careless', (ctx) => {
      for (const text of ['1', '2', '3']) void ctx.say(text)
      return 'last'
    })
    for (const text of ['1', '2', '3', 'last']) await user.hears(text)
  })

  await t.test('a text that was sliced inside an emoji is sent and stored', async () => {
    const half = '\\ud83d 😀'.slice(0, -1)
    const user = await start('sliced', async (ctx) => {
      await ctx.say(half)
      return half + await ctx.once('half', () => half)
    })
    await user.hears('\\ud83d \ufffd')
    await user.hears('\\ud83d \ufffd'.repeat(2))
  })

  await t.test('a failed call that is not awaited fails the attempt', async () => {
    const user = await start('unnoticed', (ctx) => {
      ctx.state.count = (ctx.state.count ?? 0) + 1
      if (ctx.attempt === 1) void ctx.say({})
      return `attempt ${ctx.attempt}, count ${ctx.state.count}`
    })
    await user.hears('attempt 2, count 1')
    match(errors.join(), /^OperationError: say failed \(invalid\)/)
  })

  await t.test('a call inside a recorded call does not deadlock', async () => {
    const user = await start('nested', (ctx) =>
      ctx.once('outer', async () => {
        await Promise.all([ctx.typing(), ctx.history()])
        return await ctx.say('inside').then(() => 'accepted', String)
      }))
    await user.hears(/say failed \(invalid\)/)
  })

  await t.test('a stream joins split characters and limits a source that never pauses', async () => {
    let produced = 0
    const ended = deferred()
    const user = await start('flood', async (ctx) => {
      await ctx.stream('split', async function* () {
        yield 'a\ud83d'
        await sleep(20)
        yield '\ude00b'
      })
      await ctx.stream('flood', async function* () {
        try {
          for (;; produced += 1) yield 'word '
        } finally {
          ended.resolve()
        }
      })
    })
    await user.hears('a😀b')
    await user.hears('failed')
    await ended.promise
    ok(produced < 20_000)
    // The node reports that another attempt would be of no use.
    equal(errors.length, 1)
  })

  await t.test('a stop does not wait for a source that ignores its signal', async () => {
    const user = await start('deaf', async (ctx) => {
      const signals: AbortSignal[] = []
      const { stopped } = await ctx.stream('deaf', async function* ({ signal }) {
        signals.push(signal)
        yield 'so far'
        await new Promise(() => undefined)
      })
      return `stopped ${stopped}, aborted ${signals[0]?.aborted}`
    })
    await user.seesPreview('so far')
    await user.pressesStop()
    await user.hears('so far')
    await user.hears('stopped true, aborted true')
  })

  await t.test('a lost turn aborts its signal, and a retry loop cannot spin', async () => {
    const [started, lost] = [deferred(), deferred<unknown>()]
    let rejections = 0
    const user = await start('lost', async (ctx) => {
      if (rejections > 0) return 'again'
      ctx.signal.addEventListener('abort', () => lost.resolve(ctx.signal.reason))
      // Nothing awaits this task, so a rejection would end the process.
      void lost.promise.then(async () => await ctx.say('detached'))
      started.resolve()
      await lost.promise
      while (true) await ctx.say('stale').catch(() => (rejections += 1))
    })
    await started.promise
    await node.restart()
    ok(await lost.promise instanceof TurnEndedError)
    await user.hears('again')
    equal(rejections, 16)
  })

  await t.test('the test helper uploads and downloads files', async () => {
    bot.onKind('document', async (ctx) => {
      const bytes = (await ctx.download()).subarray(1)
      return { media: { kind: 'document', name: 'rest.bin', bytes } }
    })
    const user = node.user('José: files')
    await user.uploads(new Uint8Array([1, 0, 255]), 'all.bin')
    deepEqual([...await user.downloads(await user.hearsAny())], [0, 255])
  })

  await t.test('the test helper reports a wrong reply and a missing button', async () => {
    const user = await start('helper', () => Promise.reject(new NoRetryError('on purpose')))
    await rejects(user.hears('fine'), /expected "fine", but received "failed"/)
    await rejects(user.taps('Yes'), /no button "Yes"/)
    await rejects(TestBot.start(bot, { binary: './no-such-botmesh' }), /set BOTMESH_BINARY/)
  })
})

test('a bot answers through a fetch-style server', async (t) => {
  const secret = 'a secret of the tests'
  const bot = new Bot({ secret }).onMessage((ctx) => ctx.say(`echo ${ctx.text}`))
  const server = createServer(async (request, response) => {
    const chunks: Uint8Array[] = []
    for await (const chunk of request) chunks.push(chunk)
    const headers = Object.entries(request.headers).map(([name, value]) => [name, String(value)])
    const init = request.method === 'POST'
      ? { method: 'POST', body: Buffer.concat(chunks).toString() }
      : {}
    const reply = await bot.fetch(
      new Request('http://127.0.0.1/', { ...init, headers: Object.fromEntries(headers) }),
    )
    response.writeHead(reply.status, { 'content-type': 'application/json' }).end(await reply.text())
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  t.after(() => {
    server.close(() => undefined)
    server.closeAllConnections()
  })
  const url = `http://127.0.0.1:${(server.address() as { port: number }).port}/`
  const node = await TestBot.start({ url, secret }, { timeoutMs: 60_000 })
  t.after(() => node.stop())
  await node.user('ann').says('grüß dich')
  await node.user('ann').hears('echo grüß dich')
})

test('an error is printed with the hash of its chat', async (t) => {
  const print = console.error
  const printed = deferred<string>()
  console.error = (...parts: unknown[]) => printed.resolve(parts.join(' '))
  t.after(() => void (console.error = print))
  const bot = new Bot({ failureMessage: 'failed' }).onMessage(() => {
    throw new NoRetryError('no stock')
  })
  const node = await TestBot.start(bot, { timeoutMs: 60_000 })
  t.after(() => node.stop())
  await node.user('ann').says('hi')
  await node.user('ann').hears('failed')
  match(await printed.promise, /a turn of #[0-9a-f]{8} .*no stock/)
})
