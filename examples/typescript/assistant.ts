/**
 * A shop assistant on any OpenAI-compatible endpoint. It streams its answers, and refunds an order
 * after the customer has confirmed. A large refund also needs a manager's approval.
 *
 * Set `MODEL_URL`, `MODEL_NAME`, `MODEL_KEY` and `BOTMESH_SIGNAL_TOKEN`, then run
 * `botmesh up -- node dist/main.js assistant`.
 */

import { Bot, type Context, type Conversation, NoAnswerError } from 'botmesh-client'

import { type Model, type ToolCall, toolMessages } from './openai.js'

const SYSTEM = "You are the assistant of a tea shop. Answer briefly. The customer's orders are " +
  'A17 (a teapot, 20 EUR) and B42 (a samovar, 500 EUR).'
const PRICES = new Map([['A17', 20], ['B42', 500]])
const APPROVAL_TIMEOUT_MS = 48 * 3_600_000
const REFUND_TOOL = {
  type: 'function',
  function: {
    name: 'refund',
    description: 'Refunds an order.',
    parameters: { type: 'object', properties: { order: { type: 'string' } } },
  },
}

/** Stands in for the shop's own system. */
export type Shop = (idempotencyKey: string, request: string) => void | Promise<void>

export function assistant(model: Model, shop: Shop): Bot {
  const bot = new Bot({
    keepHistory: 40,
    gatherMs: 800,
    stopOn: ['stop'],
    failureMessage: 'Sorry, I cannot answer right now.',
  })

  // Runs the tool that the model called, and lets the model report the result.
  const runTool = bot.conversation<ToolCall>('refund', async (c) => {
    const [call, result] = toolMessages(c.input, await refund(c, shop))
    await c.addToHistory({ kind: 'tool_call', id: c.input.id, data: call })
    await c.addToHistory({ kind: 'tool_result', id: c.input.id, data: result })
    const messages = [...await prompt(c), call, result]
    await c.stream('report', ({ signal }) => model.chat({ messages }, signal))
  }, {
    cancelOn: { cancel: 'Canceled.' },
    busyMessage: 'Your refund is being reviewed. Send `cancel` to withdraw it.',
  })

  return bot.onMessage(async (ctx) => {
    const messages = [...await prompt(ctx), { role: 'user', content: ctx.text }]
    const request = { messages, tools: [REFUND_TOOL], parallel_tool_calls: false }
    const calls: ToolCall[] = []
    const answer = await ctx.stream('answer', ({ signal }) => model.chat(request, signal, calls), {
      data: () => calls,
    })
    // A retry does not fill `calls`, so read the recorded data. A stopped answer has none.
    const call = answer.data?.[0]
    if (call !== undefined) ctx.enter(runTool, call)
  })
}

async function prompt(ctx: Context): Promise<unknown[]> {
  const past = (await ctx.history()).map(({ kind, role, text, data }) =>
    kind === 'tool_call' || kind === 'tool_result' ? data : { role, content: text }
  )
  return [{ role: 'system', content: SYSTEM }, ...past]
}

/** The model only proposes a refund. The price comes from the shop, and people decide. */
async function refund(
  c: Conversation<Record<string, unknown>, ToolCall>,
  shop: Shop,
): Promise<string> {
  const order = String((JSON.parse(c.input.arguments) as { order?: unknown } | null)?.order)
  const euros = PRICES.get(order)
  if (c.input.name !== 'refund' || euros === undefined) return 'There is no such tool or order.'
  if (!await c.confirm(`Refund ${euros} EUR for order ${order}?`)) {
    return 'The customer declined the refund.'
  }
  if (euros > 100) {
    // The manager's signal names this conversation, so it cannot approve a later refund.
    const review = `review ${order} for ${c.chat} in ${c.conversationId}`
    await c.once('review', ({ key }) => shop(key, review))
    await c.say('A manager will review your refund.')
    try {
      const approved = await c.waitFor(`approved-${order}`, { timeoutMs: APPROVAL_TIMEOUT_MS })
      if (approved !== true) return 'The manager did not approve the refund.'
    } catch (error) {
      if (error instanceof NoAnswerError) return 'The manager did not respond.'
      throw error
    }
  }
  await c.once('refund', ({ key }) => shop(key, `refund ${euros} EUR for ${order}`))
  return 'The order was refunded.'
}
