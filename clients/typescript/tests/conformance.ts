/** The bot that `clients/conformance` specifies. */

import process from 'node:process'
import { setTimeout as sleep } from 'node:timers/promises'

import {
  Bot,
  type Content,
  NoAnswerError,
  NoRetryError,
  OperationError,
  RetryAfterError,
} from '../src/index.js'

const { CONFORMANCE_URL, CONFORMANCE_GATHER_MS } = process.env

const bot = new Bot<{ count: number; name: string }>({
  keepHistory: 20,
  failureMessage: 'failed',
  stopOn: ['stop'],
  ...(CONFORMANCE_GATHER_MS && { gatherMs: Number(CONFORMANCE_GATHER_MS) }),
})

/** Calls the external system that the runner plays. */
async function call(what: string, { key, signal }: { key?: string; signal: AbortSignal }) {
  const query = `what=${encodeURIComponent(what)}&key=${encodeURIComponent(key ?? '')}`
  const response = await fetch(`${CONFORMANCE_URL}/call?${query}`, { signal })
  const text = await response.text()
  if (response.status !== 200) throw new Error(`${what} responded with ${response.status}`)
  return text
}

/** Splits the arguments of a command after the first word. */
function split(args: string): [string, string] {
  const [first = '', ...rest] = args.split(' ')
  return [first, rest.join(' ')]
}

function reason(error: unknown): string {
  if (error instanceof NoAnswerError) return error.reason
  throw error
}

const decode = (bytes: Uint8Array): string => new TextDecoder().decode(bytes)

bot.onText('ping', (ctx) => ctx.say('pong'))
bot.onRegex(/^order (\d+)$/, (ctx, match) => ctx.say(`order=${match[1]}`))
bot.onButton('red', (ctx) => ctx.say('tapped red'))
bot.onKind(
  'location',
  ({ message: { location } }) => `at ${location?.latitude},${location?.longitude}`,
)
bot.onKind('document', async (ctx) => `file ${decode(await ctx.download())}`)
bot.onCommand('count', (ctx) => {
  ctx.state.count = (ctx.state.count ?? 0) + 1
  return `count ${ctx.state.count}`
})
bot.onCommand('state', (ctx) => JSON.stringify(ctx.state))
bot.onCommand('slow', async (ctx) => {
  ctx.state.count = (ctx.state.count ?? 0) + 1
  await ctx.say('before')
  await call('slow', ctx)
  await ctx.say(`count ${ctx.state.count}`)
})
bot.onCommand('say', async (ctx) => {
  try {
    await ctx.say(JSON.parse(ctx.args) as Content)
  } catch (error) {
    if (!(error instanceof OperationError)) throw error
    await ctx.say(`error ${error.code}`)
  }
})
bot.onCommand('rich', async (ctx) => {
  const buttons = [{ id: 'red', title: 'Red' }, { id: 'blue', title: 'Blue' }]
  await ctx.say({ text: 'Pick', buttons })
  await ctx.say({ markdown: '**bold**' })
  return { media: { kind: 'document', name: 'a.txt', bytes: new TextEncoder().encode('hello') } }
})
bot.onCommand('gestures', async (ctx) => {
  await ctx.typing()
  await ctx.react('👍')
  return 'done'
})
bot.onCommand('post', async (ctx) => {
  await ctx.post(...split(ctx.args))
  return 'posted'
})
bot.onCommand('person', async (ctx) => {
  await ctx.handToPerson()
  return 'handed over'
})
bot.onHandoff((ctx) => `with person ${ctx.text}`)
bot.onCommand('back', async (ctx) => {
  await ctx.handBack(ctx.args)
  return 'handed back'
})
bot.onCommand('once', async (ctx) => {
  const result = await ctx.once('pay', (info) => call('once', info))
  await call('after', ctx)
  return `paid ${result}`
})
bot.onCommand('atmost', async (ctx) => {
  const result = await ctx.atMostOnce('mail', (info) => call('atmost', info))
  return result === undefined ? 'unknown' : `sent ${result}`
})
bot.onCommand('stream', async (ctx) => {
  const streamed = await ctx.stream('answer', async function* (info) {
    yield 'one '
    yield await call('stream', info)
  }, { data: () => ({ n: 1 }) })
  await call('after', ctx)
  return JSON.stringify(streamed)
})
bot.onCommand('watch', async (ctx) => {
  await ctx.say('watching')
  await call('watch', ctx)
  while (!await ctx.isStopped()) await sleep(50)
  return 'stopped'
})
bot.onCommand('note', async (ctx) => {
  await ctx.addToHistory({ kind: 'note', data: ctx.args })
  return 'noted'
})
bot.onCommand('history', async (ctx) => {
  const history = await ctx.history()
  return JSON.stringify(history.map(({ role, text, data = null }) => ({ role, text, data })))
})
bot.onCommand('remind', async (ctx) => {
  const [key, ms] = split(ctx.args)
  await ctx.remind(key, `reminder ${key}`, { afterMs: Number(ms) })
  return 'set'
})
bot.onCommand('unremind', async (ctx) => {
  await ctx.cancelReminder(ctx.args)
  return 'unset'
})
bot.onCommand('signal', async (ctx) => {
  const [chat, value] = split(ctx.args)
  await ctx.sendSignal(chat, 'go', JSON.parse(value))
  return 'signaled'
})
bot.onCommand('add', async (ctx) => {
  return `${ctx.args} ${await ctx.shared<number>(ctx.args).update((count = 0) => count + 1)}`
})
bot.onCommand('fail', async (ctx) => {
  ctx.state.count = -1
  await call('fail', ctx)
  throw new NoRetryError('this command always fails')
})
bot.onCommand('later', (ctx) => {
  if (ctx.attempt === 1) throw new RetryAfterError(1000)
  return `attempt ${ctx.attempt}`
})
bot.onCommand('enter', (ctx) => {
  const [name, input] = split(ctx.args)
  ctx.enter(name, JSON.parse(input))
})
bot.onMessage((ctx) => `echo ${ctx.messages.map(({ text }) => text).join('+')}`)

const form = bot.conversation<string>('form', async (c) => {
  await c.say(`hello ${c.input}`)
  const name = await c.ask('name?')
  const saved = await c.once('save', (info) => call('form', info))
  const age = await c.askNumber('age?', { otherwise: 'a number, please' })
  c.state.name = name
  await c.say(`${name} ${age} ${saved}`)
}, { cancelOn: { cancel: 'canceled' } })

bot.conversation<{ id?: string; about?: unknown }>('offer', async (c) => {
  const text = await call('offer', c)
  return `${await c.ask(text, c.input)} to ${text}`
})

bot.conversation('types', async (c) =>
  JSON.stringify([
    await c.askDate('date?'),
    (await c.askTime('time?')).slice(0, 5),
    await c.confirm('confirm?'),
    await c.askChoice('choice?', ['Tea', 'Coffee']),
    (await c.askLocation('location?')).latitude,
    (await c.askContact('contact?')).phone,
    decode(await c.download(await c.askFile('file?'))),
  ]))

bot.conversation('limits', async (c) => {
  await c.say(await c.askNumber('number?', { attempts: 2 }).then(String, reason))
  await c.say(await c.ask('quick?', { timeoutMs: 300 }).catch(reason))
})

bot.conversation<number>('timer', async (c) => {
  await c.say('sleeping')
  await c.sleep(c.input)
  await c.say('awake')
  c.enter(form, 'again')
})

bot.conversation<number>('wait', async (c) => {
  await c.say('waiting')
  const signal = c.waitFor('go', { timeoutMs: c.input })
  await c.say(await signal.then((value) => `got ${JSON.stringify(value)}`, reason))
}, { busyMessage: 'busy' })

await bot.run()
