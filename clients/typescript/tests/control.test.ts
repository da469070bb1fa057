/** Ordinary control flow either works or fails at once with the fix. */

import { deepEqual, equal, match, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'

import { ConversationEndedError, NoAnswerError, Signal, TooLongError } from '../src/index.js'
import { dialog, Rig, type Script, until } from './rig.js'

test('control flow', async (t) => {
  const rig = await Rig.start(t)
  const fails = async (script: Script, expected: RegExp): Promise<void> => {
    await (await rig.enter(script)).hears('failed')
    equal(rig.errors.length, 1)
    match(rig.errors.join(), expected)
  }
  const wrap = async <T>(work: () => Promise<T>): Promise<T> => await work()

  await t.test('a race of waits fails at once, and no catch hides that', async () => {
    const races: Script[] = [
      (c) => Promise.race([c.ask('A?'), c.sleep(1500)]),
      (c) => Promise.race([c.waitFor<string>('paid'), c.ask('A?')]).catch(() => 'caught'),
      (c) => Promise.race([c.ask('A?').then(String), sleep(500)]),
      (c) => Promise.any([c.sleep(1000), c.sleep(60_000)]),
      (c) => Promise.race([wrap(() => c.ask('A?')), sleep(500)]),
      (c) =>
        Promise.race([
          wrap(async () => await c.once('a', () => 1) + await c.ask('A?')),
          new Promise<void>(() => {}),
        ]),
      (c) => Promise.any([wrap(() => c.ask('A?')), sleep(500)]),
      (c) => Promise.race([wrap(() => c.ask('A?')), wrap(() => c.sleep(1500))]),
    ]
    for (const race of races) await fails(race, /timeoutMs.*orSignal/)
  })

  await t.test('questions that are all awaited are asked in order', async () => {
    const user = await rig.enter(async (c) => {
      const all = await Promise.all(['a', 'b'].map((text) => wrap(() => c.ask(text))))
      await Promise.allSettled([c.ask('c'), wrap(() => c.ask('d'))])
      const [e, f] = [c.ask('e'), c.ask('f')]
      return `${all} ${await e} ${await f} ${await Promise.race([c.once('raced', () => 7)])}`
    })
    await dialog(user, ...'a1b2c3d4e5f6', '1,2 5 6 7')
  })

  await t.test('a question that is not awaited fails before the charge', async () => {
    let charges = 0
    await fails(async (c) => {
      if (!c.confirm('Pay?')) return
      await c.once('charge', () => charges += 1)
    }, /"Pay\?" was not awaited/)
    await fails((c) => !c.confirm('Pay?') ? 'no' : 'paid', /not awaited/)
    equal(charges, 0)
  })

  await t.test('a question returns the first of an answer, a signal and a timer', async () => {
    let conversation = ''
    const user = await rig.enter(async (c) => {
      conversation = c.conversationId
      const first: number | Signal<'paid' | 'lost'> = await c.askInteger('A?', {
        orSignal: ['paid', 'lost'],
        timeoutMs: 60_000,
      })
      // @ts-expect-error: the result can be a signal.
      const second: string = await c.ask('B?', { orSignal: 'paid' })
      const third = await c.ask('C?', { orSignal: 'paid', timeoutMs: 50 }).catch((error) => error)
      ok(first instanceof Signal && third instanceof NoAnswerError)
      return `${first.name} ${first.value} ${second} ${third.reason} ${c.isDeployCheck}`
    })
    await user.hears('A?')
    await rig.route(async (ctx) => {
      await ctx.sendSignal(user.chat, 'paid', 1, { conversation: 'another' }).catch(String)
      await ctx.sendSignal(user.chat, 'paid', 2, { conversation })
    })
    await dialog(user, 'B?', 'b', 'C?')
    await user.hears('paid 2 b timed_out false')
  })

  await t.test('a cancel word and a timeout run cleanup code only with the option', async () => {
    const released: unknown[] = []
    const reserve: Script = async (c) => {
      try {
        await c.ask('Address?')
      } catch (error) {
        if (error instanceof ConversationEndedError) c.state['reason'] = error.reason
        throw error
      } finally {
        await c.once('release', () => released.push(c.state['reason']))
      }
    }
    rig.bot.onText('why', (ctx) => String(ctx.state['reason']))
    const cancelOn = { cancel: 'Canceled.' }
    const lines = ['Address?', 'cancel', 'Canceled.', 'why']
    await dialog(await rig.enter(reserve, { cancelOn }), ...lines, 'undefined')
    match(rig.warnings.join(), /option cleanup/)
    await dialog(await rig.enter(reserve, { cancelOn, cleanup: true }), ...lines, 'canceled')
    const user = await rig.enter(reserve, { timeoutMs: 50, timeoutMessage: 'Late.', cleanup: true })
    await user.hears('Address?')
    await dialog(user, 'Late.', 'why', 'timed_out')
    deepEqual([released, rig.errors, rig.warnings], [['canceled', 'timed_out'], [], []])
  })

  await t.test('a failed call is retried after a sibling, but not after its cleanup', async () => {
    let charges = 0
    const pay = () => ++charges % 2 === 0 || Promise.reject(new Error('down'))
    const beside = await rig.enter(async (c) => {
      await Promise.all([c.once('charge', pay), c.once('other', () => 1)])
      return 'done'
    })
    await beside.hears('done')
    const before = await rig.enter(async (c) => {
      try {
        await c.once('charge', pay)
      } finally {
        await c.once('release', () => 1)
      }
    }, { cleanup: true })
    await before.hears('failed')
    equal(charges, 3)
  })

  await t.test('a route sees the waiting conversation', async () => {
    rig.bot.onText('status', (ctx) => `in ${ctx.waiting?.name}`)
    const user = await rig.enter((c) => c.say('wait').then(() => c.waitFor('go')), {}, 'review')
    await dialog(user, 'wait', 'status', 'in review')
  })

  await t.test('late calls are reported and never reject', async () => {
    let [isDone, continued] = [false, 0]
    const user = await rig.route((ctx) => {
      const calls = [() => ctx.say('x'), () => ctx.once('x', () => 1), () => ctx.enter('unknown')]
      calls.forEach(async (call) => {
        await until(() => isDone)
        await call()
        continued += 1
      })
      return 'done'
    })
    await user.hears('done')
    isDone = true
    await until(() => rig.errors.length === 3)
    ok(rig.errors.every((error) => error.includes('already returned')))
    equal(continued, 2)
  })

  await t.test('mistakes that compile cause a warning', async () => {
    await (await rig.enter((c) => c.ask('N?', { retries: 1 } as object))).hears('N?')
    await (await rig.route((ctx) => ctx.once('save', () => 'row 7'))).hears('row 7')
    await (await rig.route((ctx) => ctx.handToPerson().then(() => 'handed'))).hears('handed')
    match(rig.warnings.join(), /"retries" is ignored.*returns the call "save".*onHandoff/)
  })

  await t.test('a limit throws an error that the code can catch', async () => {
    const user = await rig.route(async (ctx) => {
      try {
        while (true) await ctx.once('page', () => 'x'.repeat(60_000))
      } catch (error) {
        return `too long: ${error instanceof TooLongError}`
      }
    })
    await user.hears('too long: true')
  })

  await t.test('a single-use button is handled once', async () => {
    let taps = 0
    rig.bot.onButton('pay', () => void (taps += 1)).onText('taps', () => `taps ${taps}`)
    const buttons = [{ id: 'pay', title: 'Pay', singleUse: true }]
    const user = await rig.route(() => ({ text: 'Bill', buttons }))
    await user.hears('Bill')
    await user.taps('Pay')
    await user.taps('Pay')
    await user.says('taps')
    while (!(await user.hearsAny()).text.startsWith('taps'));
    equal(taps, 1)
  })

  await t.test('concurrent shared updates take effect once, and one can throw', async () => {
    rig.bot.onText('seat', (ctx) =>
      ctx.shared<number>('seats').update((taken = 0) => {
        if (taken === 3) throw new Error('full')
        return taken + 1
      }).then(String, String))
    const replies = await Promise.all([...'abcd'].map(async (name) => {
      await rig.node.user(name).says('seat')
      return (await rig.node.user(name).hearsAny()).text
    }))
    deepEqual(replies.sort(), ['1', '2', '3', 'Error: full'])
  })
})
