import { ok } from 'node:assert/strict'
import { test } from 'node:test'

import { TestBot } from 'botmesh-client/testing'

import { restaurant } from './restaurant.js'

test('the restaurant', async (t) => {
  const node = await TestBot.start(restaurant('webchat:staff'), { timeoutMs: 60_000 })
  t.after(() => node.stop())
  const staff = node.user('staff')

  await t.test('books a table across a crash, with a correction', async () => {
    const ann = node.user('ann')
    await ann.says('hello')
    await ann.hears(/^I book tables/)
    await ann.taps('Book')
    const days = await ann.hears('Which day?')
    const day = days.buttons?.[2]?.title
    ok(day)
    await ann.taps(day)
    await ann.hears('What time?')
    await ann.says('7pm')
    await ann.hears('How many guests?')
    await ann.says('40')
    await ann.hears('We have tables for one to eight. How many guests?')
    await ann.says('4 people')
    await ann.hears('What is your name?')
    await node.restart()
    await ann.taps(day, days)
    await ann.hears('This button is no longer active.')
    await ann.says('Ann')
    await ann.hears('And your phone number?')
    await ann.says('+43 1')
    await ann.hears(`${day}, 19:00: Ann, 4 guests, +43 1. Is that right?`)
    await ann.taps('Time')
    await ann.hears('What time?')
    await ann.taps('20:00')
    const line = `${day}, 20:00: Ann, 4 guests, +43 1`
    await ann.hears(`${line}. Is that right?`)
    await ann.says('yes')
    await ann.hears(/^Booked/)

    const list = `/list@restaurant_bot ${days.buttons?.[2]?.id?.match(/\d{4}-\d\d-\d\d/)}`
    await staff.says(list)
    await staff.hears(line)
    // Guests cannot use staff commands.
    await ann.says(list)
    await ann.hears(/^I book tables/)
  })

  await t.test('hands a guest to a person and back', async () => {
    const bob = node.user('bob')
    await bob.says('Person')
    await bob.hears('A member of our team will reply here.')
    await bob.says('Do you have a terrace?')
    await staff.hears('webchat:bob: Do you have a terrace?')
    await staff.says('/answer webchat:bob Yes, we do.')
    await bob.hears('Yes, we do.')
    await staff.says('/done webchat:bob')
    await staff.says('/list')
    await staff.hears('No bookings.')
    await bob.says('table')
    await bob.hears('Which day?')
    await bob.says('stop')
    await bob.hears('Maybe later.')
  })
})
