// A bot that takes an order and echoes all other messages.

import { Bot } from 'botmesh-client'

export const bot = new Bot()

// The cluster stores each answer, so the conversation continues after a crash or a deploy.
const order = bot.conversation('order', async (c) => {
  const drink = await c.askChoice('What would you like?', ['Tea', 'Coffee'])
  const cups = await c.askInteger('How many?')
  await c.say(`${cups} x ${drink}, coming up.`)
}, { cancelOn: { cancel: 'Canceled.' } })

bot.onText('order', (ctx) => ctx.enter(order))

bot.onMessage(async (ctx) => {
  await ctx.say(`You said: ${ctx.text}`)
})
