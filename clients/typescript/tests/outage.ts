/** The bot of tests/handler/outages.rs. Its database is down while the file `down` exists. */

import { appendFileSync, existsSync } from 'node:fs'

import { Bot, NoRetryError, ServiceDownError } from '../src/index.js'

const bot = new Bot({ outages: ['ECONNREFUSED'], failureMessage: 'FAILED' })

function query(label: string): string {
  appendFileSync('queries', `${label}\n`)
  if (!existsSync('down')) return 'saved'
  const cause = Object.assign(new Error('no database'), { code: 'ECONNREFUSED' })
  throw new TypeError('fetch failed', { cause })
}

function checkout(): void {
  throw new NoRetryError('no address')
}

const order = bot.conversation('order', async (c) => {
  if (await c.ask('What?') === 'bug') checkout()
  try {
    return await c.once('save', ({ key }) => query(`order ${key}`))
  } catch {
    return 'swallowed'
  }
})

bot.onText('order', (ctx) => ctx.enter(order))
bot.onMessage(async (ctx) => {
  if (ctx.text === 'bug') checkout()
  if (ctx.text === 'declared') query('declared')
  if (ctx.text === 'raised') {
    try {
      query('raised')
    } catch (error) {
      throw new ServiceDownError('handler', error)
    }
  }
  if (ctx.text === 'stream') {
    await ctx.stream('answer', async function* () {
      yield query('stream')
    })
  }
  return `${ctx.text} ${ctx.attempt}`
})

await bot.run()
