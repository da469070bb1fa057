// Tests the compiled bot against a real node in a temporary directory.

import { test } from 'node:test'

import { TestBot } from 'botmesh-client/testing'

import { bot } from './dist/bot.js'

test('an order survives a crash', async (t) => {
  const node = await TestBot.start(bot)
  t.after(() => node.stop())
  const ann = node.user('ann')
  await ann.says('order')
  await ann.hears('What would you like?')
  await ann.taps('Tea')
  await ann.hears('How many?')
  await node.restart() // kills the node and starts it again
  await ann.says('2')
  await ann.hears('2 x Tea, coming up.')
})
