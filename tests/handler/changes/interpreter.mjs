/** Interprets generated conversations with the TypeScript SDK, as `memory.rs` does in Rust. */

const { Bot, NoAnswerError, NoRetryError } = await import(process.env.SDK)

const NAMES = JSON.parse(process.env.NAMES)
const bot = new Bot({ failureMessage: 'Failed.' })

class Declined extends Error {}
class Unknown extends Error {}

/** Fetches the chat's code, or sends a charge to its bank. */
async function world(chat, charge) {
  const options = charge && { method: 'POST', body: JSON.stringify(charge) }
  return (await fetch(`http://${process.env.WORLD}/${chat}`, options)).json()
}

async function pay(c, step, item, report, inputs) {
  const charge = async ({ key }) => {
    const response = await world(c.chat, { key, item, report })
    if (response === 'paid') return `paid:${key}`
    const errors = { declined: Declined, unknown: Unknown, fatal: NoRetryError }
    throw new (errors[response] ?? Error)(key)
  }
  const about = step.has_about && { about: [step.price, item, inputs] }
  let caught
  for (let attempt = 0; attempt < step.attempts; attempt++) {
    try {
      return await c.once(step.text, charge, { ...about, errors: [Unknown], definite: [Declined] })
    } catch (error) {
      if (error instanceof Declined) caught = `declined:${error.message}`
      else if (error instanceof Unknown) caught = `unknown:${error.message}`
      else throw error
    }
  }
  return caught
}

async function receive(c, step, timeoutMs) {
  const options = {
    ...(step.has_timeout && { timeoutMs }),
    ...(step.has_about && { about: step.price }),
    ...(step.id && { id: step.id }),
    ...(step.formerly.length > 0 && { formerly: step.formerly }),
  }
  try {
    return await (step.kind === 'ask' ? c.ask(step.text, options) : c.waitFor(step.text, options))
  } catch (error) {
    if (error instanceof NoAnswerError) return 'timeout'
    throw error
  }
}

async function interpret(c) {
  const [code, facts, inputs] = [await world(c.chat), [], []]
  for (const step of code.steps) {
    const report = { conversation: c.conversationId, at: step.revision, facts }
    if (step.kind === 'call') {
      const calls = step.items.map((item) => pay(c, step, item, report, inputs))
      await Promise.allSettled(calls)
      const results = await Promise.all(calls)
      facts.push(...results.map((result, index) => [step.revision, step.items[index], result]))
      continue
    }
    await c.say(JSON.stringify(report))
    if (step.kind === 'sleep') {
      await c.sleep(code.sleep * 1000)
      continue
    }
    const value = await receive(c, step, code.timeout * 1000)
    if (value === code.poison) throw new NoRetryError('a bug')
    inputs.push(value)
    facts.push([step.revision, 0, value])
  }
  return JSON.stringify({ conversation: c.conversationId, facts })
}

for (const name of Object.values(NAMES)) {
  bot.conversation(name, interpret, { cancelOn: { '/cancel': 'Canceled.' } })
}
bot.onText('start', (ctx) => ctx.enter(NAMES[ctx.chat]))
bot.onMessage((ctx) => `Routed ${ctx.text}`)
await bot.run()
