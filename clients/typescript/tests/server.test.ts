/** What the SDK does with a request before a handler runs, and how it rejects a bad configuration. */

import { deepEqual, equal, match, rejects, throws } from 'node:assert/strict'
import { createHmac } from 'node:crypto'
import { test } from 'node:test'

import { parseSecret, signatureFault } from '../src/bot/signature.js'
import { Bot, NoRetryError, RetryAfterError } from '../src/index.js'

const SECRET = 'a secret of the tests'
const encode = (text: string): Uint8Array => new TextEncoder().encode(text)

/** A turn whose handler sends no operation. */
function turn(message: string | object, fields: object = {}): string {
  const own = typeof message === 'string' ? { text: message } : message
  return JSON.stringify({
    version: 1,
    id: 't',
    attempt: 1,
    chat: 'demo:ann',
    messages: [{ id: 'm', kind: 'text', text: '', ...own }],
    state: null,
    turn: { url: 'unused', token: 'unused' },
    ...fields,
  })
}

function signed(body: string, secret = SECRET, ageSeconds = 0): RequestInit {
  const timestamp = String(Math.floor(Date.now() / 1000) - ageSeconds)
  const hmac = createHmac('sha256', encode(secret)).update(`id.${timestamp}.${body}`)
  const headers = {
    'webhook-id': 'id',
    'webhook-timestamp': timestamp,
    'webhook-signature': `v2,other v1,${hmac.digest('base64')}`,
  }
  return body === '' ? { headers } : { method: 'POST', headers, body }
}

/** Returns the status and the body of the bot's response. */
async function call(bot: Pick<Bot, 'fetch'>, init: RequestInit): Promise<string> {
  const response = await bot.fetch(new Request('http://127.0.0.1/', init))
  return `${response.status} ${await response.text()}`
}

test('a handler receives the traceparent header', async () => {
  const bot = new Bot({ secret: SECRET }).onMessage((ctx) => ctx.traceparent ?? 'none')
  const init = signed(turn('hi'))
  equal(await call(bot, init), '200 {"say":["none"]}')
  const headers = new Headers(init.headers)
  headers.set('traceparent', '00-a-b-01')
  equal(await call(bot, { ...init, headers }), '200 {"say":["00-a-b-01"]}')
})

test('the example of the Standard Webhooks libraries verifies', () => {
  const headers: Record<string, string> = {
    'webhook-id': 'msg_p5jXN8AQM9LWM0D4loKWxJek',
    'webhook-timestamp': '1614265330',
    'webhook-signature': 'v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=',
  }
  const key = parseSecret('whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n')
  const fault = (body: string): string | undefined =>
    signatureFault([key], (name) => headers[name], encode(body), 1614265330_000)
  equal(fault('{"test": 2432232314}'), undefined)
  match(fault('{"test": 2432232315}') ?? '', /invalid webhook-signature/)
})

test('a request that is not authentic or not valid runs no handler', async (t) => {
  let runs = 0
  const bot = new Bot({ secret: SECRET }).onMessage(() => `run ${runs += 1}`)
  const server = await bot.listen({ host: '127.0.0.1', port: 0 })
  t.after(() => server.close())
  const body = turn('hi')
  const cases: [RequestInit, RegExp][] = [
    [{ method: 'POST', body }, /^401 .*webhook-id is missing/],
    [{}, /^401 /],
    [signed(body, 'another secret'), /^401 .*invalid webhook-signature/],
    [{ ...signed(body), body: turn('ho') }, /^401 .*invalid webhook-signature/],
    [signed(body, SECRET, 400), /^401 .*webhook-timestamp/],
    [signed(body, SECRET, -400), /^401 .*webhook-timestamp/],
    [{ ...signed(body), method: 'PUT' }, /^405 /],
    [signed('{'), /^400 .*not a JSON object/],
    [signed(turn('hi', { version: 2 })), /^400 .*unsupported ..version.. 2/],
    [signed(turn('hi', { messages: [] })), /^400 .*messages/],
    [{ method: 'POST', body: new Uint8Array((32 << 20) + 1) }, /^413 /],
  ]
  for (const [init, expected] of cases) {
    match(await call(bot, init), expected)
    const response = await fetch(server.url, init)
    match(`${response.status} ${await response.text()}`, expected)
  }
  equal(await call(bot, signed(body)), '200 {"say":["run 1"]}')
})

test('without a secret, only its own loopback server accepts turns', async (t) => {
  const bot = new Bot().onMessage(() => 'hello')
  const init = { method: 'POST', body: turn('hi') }
  match(await call(bot, init), /^401 .*BOTMESH_HANDLER_SECRET/)
  await rejects(bot.listen({ host: '0.0.0.0', port: 0 }), /without a secret/)
  const server = await bot.listen({ host: '127.0.0.1', port: 0 })
  t.after(() => server.close())
  equal((await fetch(server.url, init)).status, 200)
  equal((await fetch(server.url, { ...init, headers: { 'x-forwarded-for': 'x' } })).status, 401)
})

test('the first matching route wins, and the fallback comes last', async () => {
  const bot = new Bot({ secret: SECRET })
    .onMessage(() => 'any')
    .onText(['crème brûlée', 'C#'], () => 'text')
    .onCommand('/Order', (ctx) => `command ${ctx.args}`)
    .onRegex(/#(\d+)/g, (_, found) => `regex ${found[1]}`)
    .onButton('b', () => 'button')
    .onKind('voice', () => 'kind')
    .onMessage(({ lang }) => lang === 'de', () => 'when')
  const cases: [string | object, string][] = [
    [' ¡CREME  brulee! ', 'text'],
    ['C', 'any'],
    ['/ORDER@shop_bot  #1 tea', 'command #1 tea'],
    ['/orders', 'any'],
    ['see #12', 'regex 12'],
    ['#3', 'regex 3'],
    [{ text: 'B', choice: { id: 'b', title: 'B' } }, 'button'],
    ['b', 'any'],
    [{ file: { kind: 'voice', id: 'f' } }, 'kind'],
    [{ text: 'hallo', lang: 'de' }, 'when'],
  ]
  for (const [message, say] of cases) {
    equal(await call(bot, signed(turn(message))), `200 {"say":["${say}"]}`)
  }
  equal(await call(bot, signed(turn('C#', { with_person: true }))), '200 {}')
})

test('a thrown value decides whether and when the turn is retried', async () => {
  const thrown: Record<string, unknown> = {
    plain: 'a string',
    opaque: Object.create(null),
    never: new Error('outer', { cause: new NoRetryError('inner') }),
    later: new RetryAfterError(1200),
  }
  const reported: unknown[] = []
  const bot = new Bot({ secret: SECRET, onError: (error) => void reported.push(error) })
  bot.onMessage((ctx) => Promise.reject(thrown[ctx.text]))
  equal(await call(bot, signed(turn('plain'))), '500 {"error":{"message":"a string"}}')
  match(await call(bot, signed(turn('opaque'))), /^500 /)
  match(await call(bot, signed(turn('never'))), /^500 .*inner.*"retry":false/)
  const { status, headers } = await bot.fetch(
    new Request('http://127.0.0.1/', signed(turn('later'))),
  )
  deepEqual([status, headers.get('retry-after')], [429, '2'])
  deepEqual(reported, Object.values(thrown))
})

test('a state that JSON would change is rejected by name', async () => {
  const values: Record<string, unknown> = {
    Map: new Map(),
    Date: new Date(),
    bigint: 1n,
    'non-finite': NaN,
  }
  const bot = new Bot({ secret: SECRET, onError: () => undefined })
  bot.onMessage((ctx) => void (ctx.state['cart'] = values[ctx.text]))
  for (const type of Object.keys(values)) {
    match(
      await call(bot, signed(turn(type))),
      new RegExp(`^500 .*cart.. is a ${type}.*"retry":false`),
    )
  }
})

test('a drain finishes running turns and rejects new ones with 503', async () => {
  let finish = (_reply: string): void => undefined
  const bot = new Bot({ secret: SECRET })
  const started = new Promise<void>((resolve) =>
    bot.onMessage(() =>
      new Promise<string>((reply) => {
        finish = reply
        resolve()
      })
    )
  )
  const server = await bot.listen({ host: '127.0.0.1', port: 0 })
  const running = fetch(server.url, signed(turn('one')))
  await started
  const closed = server.close()
  equal((await fetch(server.url, signed(turn('two')))).status, 503)
  finish('done')
  deepEqual(await (await running).json(), { say: ['done'] })
  await closed
  await bot.drain()
  match(await call(bot, signed(turn('three'))), /^503 /)
})

test('the revision changes with the manifest', async () => {
  const bot = new Bot({ secret: SECRET, gatherMs: 0.5 })
  const manifest = async (): Promise<Record<string, unknown>> =>
    JSON.parse((await call(bot, signed(''))).slice('200 '.length))
  const before = await manifest()
  bot.onCommand('start', () => undefined)
  const after = await manifest()
  deepEqual([after['gather_ms'], after['not_gathered']], [1, ['/start']])
  equal(before['revision'] === after['revision'], false)
})

test('a mistake in the configuration is an error at the start', () => {
  const nothing = (): void => undefined
  throws(() => new Bot({ secret: 'whsec_not base64' }), /must be base64$/)
  throws(() => new Bot({ secret: '' }), /secret is empty/)
  throws(() => new Bot({ gatherMs: NaN }), /gatherMs is NaN/)
  throws(() => new Bot({ gather: 1 } as object), /unknown bot option "gather"/)
  throws(() => new Bot().onText('Hi', nothing).onText('hi!', nothing), /already has a route/)
  throws(() => new Bot().onCommand('two words', nothing), /invalid command/)
  throws(() => new Bot().onKind('image' as 'photo', nothing), /unknown message kind/)
  const bot = new Bot()
  bot.conversation('order', nothing)
  throws(() => bot.conversation('order', nothing), /in use/)
})
