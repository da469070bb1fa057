/** A bot that is mounted in Express, before and behind body parsers. */

import { match } from 'node:assert/strict'
import { createServer } from 'node:http'
import { createRequire } from 'node:module'
import { test } from 'node:test'

import { Bot } from '../src/index.js'
import { TestBot } from '../src/testing/index.js'

type Middleware = (request: never, response: never, next: () => void) => void

interface Express {
  (): Bot['listener'] & { use(path: string, ...middleware: Middleware[]): void }
  json(options?: object): Middleware
  raw(options: object): Middleware
  text(options: object): Middleware
  urlencoded(options: object): Middleware
}

// Unlike `import`, `require` also searches NODE_PATH.
const express = createRequire(import.meta.url)('express') as Express

test('a bot answers in Express, or waits until a parser leaves it the raw body', async (t) => {
  const secret = 'a secret of the tests'
  let onError = (_error: unknown): void => undefined
  const bot = new Bot({ secret, onError: (error) => onError(error) })
  bot.onMessage((ctx) => ctx.say(`${ctx.text}, attempt ${ctx.attempt}`))
  let parser: Middleware = express.json()
  const app = express()
  app.use('/', (request, response, next) => parser(request, response, next))
  app.use('/bot', bot.listener)
  const server = createServer(app)
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  t.after(() => {
    server.close(() => undefined)
    server.closeAllConnections()
  })
  const url = `http://127.0.0.1:${(server.address() as { port: number }).port}/bot`
  const node = await TestBot.start({ url, secret }, { timeoutMs: 60_000 })
  t.after(() => node.stop())

  const ann = node.user('ann')
  const reported = new Promise((resolve) => (onError = resolve))
  await ann.says('early')
  match(String(await reported), /mount bot.listener before express.json/)
  parser = (_request, _response, next) => next()
  await ann.hears('early, attempt 1')

  const verify = (
    request: { rawBody: unknown },
    _: unknown,
    raw: unknown,
  ) => (request.rawBody = raw)
  for (
    parser of [
      express.json({ verify }),
      express.raw({ type: '*/*' }),
      express.text({ type: '*/*' }),
      express.urlencoded({ extended: false }),
    ]
  ) {
    await ann.says('grüß dich')
    await ann.hears('grüß dich, attempt 1')
  }

  // The two results together exceed the parser's default limit of 100 kB.
  parser = express.json({ verify })
  const long = bot.conversation('long', async (c) => {
    for (const name of ['a', 'b']) await c.once(name, () => name.repeat(60_000))
    return `${await c.ask('more?')}, attempt ${c.attempt}`
  })
  bot.onText('long', (ctx) => ctx.enter(long))
  await ann.says('long')
  await ann.hears('more?')
  await ann.says('no')
  await ann.hears('no, attempt 1')
})
