/** A replay behaves like the first run, also after a restart or a deploy. */

import { deepEqual, equal, match, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'

import { InvalidAnswerError, OperationError } from '../src/index.js'
import { dialog, Rig, type Script, until } from './rig.js'

class Declined extends Error {
  override name = 'Declined'
  readonly code = 'card_declined'
  constructor(readonly card: { last4: string }) {
    super('no funds')
  }
}

const decline = (): Promise<never> => Promise.reject(new Declined({ last4: '4242' }))

test('replay', async (t) => {
  const rig = await Rig.start(t)

  await t.test('errors and parsed answers are the same after a restart', async () => {
    const thrown = [
      new Declined({ last4: '4242' }),
      new TypeError('fetch failed', { cause: Object.assign(new Error('x'), { code: 'EPIPE' }) }),
      new DOMException('too slow', 'TimeoutError'),
    ]
    const [seen, parsed] = [new Set<string>(), [] as string[]]
    const user = await rig.enter(async (c) => {
      for (const original of thrown) {
        const work = (): Promise<never> => Promise.reject(original)
        const error = await c.once(original.name, work, { errors: [Declined] }).catch((e) => e)
        ok(error.constructor === original.constructor && error instanceof OperationError)
        deepEqual({ ...error }, { ...original })
        seen.add(`${error} ${error.code} ${JSON.stringify(error.cause)}`)
      }
      const product = await c.ask('Product?', {
        parse: (text) => {
          if (parsed.push(text) === 1) throw new InvalidAnswerError('Which?')
          return Promise.resolve({ title: text.toUpperCase() })
        },
      })
      // @ts-expect-error: only `parse` changes the result's type.
      const street: number = await c.ask('Street?')
      return `Shipping ${product.title} to ${street}`
    })
    await dialog(user, 'Product?', 'tee', 'Which?', 'tea', 'Street?')
    await rig.node.restart()
    await user.says('Main')
    await user.hears('Shipping TEA to Main')
    deepEqual([parsed, ...seen], [
      ['tee', 'tea'],
      'Declined: no funds card_declined undefined',
      'TypeError: fetch failed failed {"code":"EPIPE"}',
      'TimeoutError: too slow 23 undefined',
    ])
  })

  await t.test('the error of a stream is the same in a replay', async () => {
    const user = await rig.enter(async (c) => {
      const error = await c.stream('answer', decline, { errors: [Declined] }).catch((e) => e)
      return `${await c.ask('Again?')} ${error instanceof Declined && error.card.last4}`
    })
    await dialog(user, 'Again?', 'no', 'no 4242')
  })

  await t.test('siblings have their own keys, and a retry with another price holds', async () => {
    const keys: string[] = []
    const user = await rig.enter(async (c) => {
      const charge = async (name: string, about?: number): Promise<void> => {
        await c.once(name, ({ key }) => keys.push(key) && decline(), { about, errors: [Declined] })
      }
      await Promise.allSettled([charge('plain'), charge('plain')])
      let hasFailed = false
      await Promise.allSettled([1, 2].map(async (item) => {
        await until(() => item === 1 || hasFailed)
        try {
          await charge('item', item)
        } finally {
          hasFailed = true
        }
      }))
      await c.ask('More?')
      for (const price of [10, 11]) await charge('loop', price).catch(String)
    })
    await dialog(user, 'More?', 'yes', 'held', '/cancel', 'Canceled.')
    deepEqual([keys.length, new Set(keys).size], [5, 5])
  })

  await t.test('only a definite error leads to a new key', async () => {
    for (const [options, count] of [[{ definite: [Declined] }, 2], [{}, 1]] as const) {
      const keys = new Set<string>()
      const user = await rig.enter(async (c) => {
        while (await c.confirm('Pay?')) {
          await c.once('charge', ({ key }) => keys.add(key) && decline(), options).catch(String)
        }
      })
      await dialog(user, 'Pay?', 'yes', 'Pay?', 'yes', 'Pay?')
      equal(keys.size, count)
    }
  })

  await t.test('a call with an unstorable result is neither repeated nor caught', async () => {
    const cases = [[{ rows: [{ id: 1n }] }, /"rows\[0\].id" is a bigint/], [
      'x'.repeat(70_000),
      /cannot be stored/,
    ]] as const
    for (const [result, expected] of cases) {
      const seen: string[] = []
      const user = await rig.enter(async (c) => {
        await c.confirm('Pay?')
        await c.once('charge', () => seen.push('charge') && result).catch(() => seen.push('catch'))
      })
      await dialog(user, 'Pay?', 'yes')
      await user.hears(/failed|held/)
      match(rig.errors.join(), expected)
      const { length } = rig.errors
      await user.says('yes')
      await until(() => rig.errors.length > length)
      deepEqual(seen, ['charge'])
      await user.says('/cancel')
    }
  })

  await t.test('concurrent calls keep their results if their order changes', async () => {
    let runs = 0
    const user = await rig.enter(async (c) => {
      let next = runs++ === 0 ? 0 : 1
      const prices = await Promise.all([3, 50].map(async (price, index) => {
        if (next !== index) await until(() => next === index)
        next = 1 - index
        return c.once('price', () => price)
      }))
      await c.ask('More?')
      return String(prices)
    })
    await dialog(user, 'More?', 'no', '3,50')
    deepEqual(rig.warnings, [])
  })

  await t.test('a new call waits until a concurrent call has claimed its record', async () => {
    const made: string[] = []
    const user = await rig.route(async (ctx) => {
      const price = (item: string) =>
        ctx.once('price', () => made.push(item) && item, { about: item })
      if (ctx.attempt > 1) return String(await Promise.all([price('tea'), price('cake')]))
      await price('cake')
      throw new Error('interrupted')
    })
    await user.hears('tea,cake')
    deepEqual(made, ['cake', 'tea'])
  })

  await t.test("a pool's calls are matched in order, with a warning", async () => {
    let runs = 0
    const user = await rig.enter(async (c) => {
      const [items, results, first] = [[...'abcd'], [] as string[], Math.min(runs++, 1)]
      await Promise.all([0, 1].map(async (worker) => {
        for (const left of [undefined, worker === first ? 2 : 1]) {
          if (left !== undefined) await until(() => items.length === left)
          const item = items.shift()
          results.push(`${item}${await c.once('item', () => item)}`)
        }
      }))
      await c.ask('More?')
      return String(results.sort())
    })
    await dialog(user, 'More?', 'no', 'aa,bb,cc,dd')
    match(rig.warnings.join(), /"item".*option about/)
  })

  await t.test('earlier operations and the next question need no request', async (t) => {
    const [sent, { fetch }] = [[] as string[], globalThis]
    t.after(() => void (globalThis.fetch = fetch))
    const user = await rig.enter(async (c) => {
      await c.once('counted', () => sleep(0))
      for (const number of '123') await c.ask(`counted ${number}`)
    })
    await user.hears('counted 1')
    globalThis.fetch = (url, init) => (sent.push(String(init?.body)), fetch(url, init))
    await user.says('a')
    await dialog(user, 'counted 2', 'b', 'counted 3')
    deepEqual(sent.filter((body) => body.includes('counted')), [])
  })

  await t.test('a rejected operation is rejected in the replay too', async () => {
    const user = await rig.enter(async (c) => {
      const branch = await c.say({}).then(() => 'sent', () => c.say('plain').then(() => 'rejected'))
      return `${await c.ask('More?')} ${branch}`
    })
    await user.hears('plain')
    await dialog(user, 'More?', 'no', 'no rejected')
  })

  await t.test('an undeclared error holds the conversation until it is declared', async () => {
    const pay: Script = async (c) => {
      try {
        return await c.once('charge', decline)
      } catch (error) {
        if (!(error instanceof Declined)) throw error
        return `${error.code} ${await c.confirm('Pay cash?')}`
      }
    }
    const user = await rig.enter(pay, {}, 'pay')
    await dialog(user, 'Pay cash?', 'yes', 'held')
    match(rig.errors.join(), /Declined: no funds/)
    await rig.deploy({ pay }, { errors: [Declined] })
    await user.hears('card_declined true')

    const next = await rig.route((ctx) => ctx.enter('pay'))
    await next.hears('Pay cash?')
    await rig.deploy({ pay })
    await next.says('no')
    await next.hears('held')
    match(rig.errors.join(), /Declined: declare that class again/)
    await next.says('/cancel')
    await next.hearsAny()
  })

  await t.test('a removed conversation is held, and continues with a reworded question', async () => {
    const order = (text: string, formerly: string[]): Script => async (c) => {
      const cups = await c.askInteger(text, { formerly })
      return `${cups} ${await c.once('charge', () => cups)} ${await c.ask('Street?')}`
    }
    const user = await rig.enter(order('How many?', []), {}, 'order')
    await dialog(user, 'How many?', '2', 'Street?')
    await rig.deploy({})
    await user.says('Main')
    await user.hears('held')
    await rig.deploy({ order: order('How many cups?', ['How many?']) })
    await user.hears('2 2 Main')
  })

  await t.test('a removed conversation is held when its timeout is due', async () => {
    // On a slow machine, the timeout can precede the deploy.
    for (let timeoutMs = 2000;; timeoutMs *= 2) {
      const start = Date.now()
      const user = await rig.enter((c) => c.ask('Street?'), { timeoutMs })
      await user.hears('Street?')
      await rig.deploy({})
      await (await rig.enter(() => 'deployed')).hears('deployed')
      if (Date.now() - start < timeoutMs) return dialog(user, 'held', '/cancel', 'Canceled.')
    }
  })

  await t.test('a first question whose price has changed is asked again', async () => {
    let euros = 6
    const user = await rig.enter(async (c) => `${await c.confirm(`Pay ${euros}?`)} ${euros}`)
    await user.hears('Pay 6?')
    euros = 60
    await user.says('yes')
    await dialog(user, 'Pay 60?', 'no', 'false 60')
  })
})
