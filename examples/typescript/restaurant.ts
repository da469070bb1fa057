/**
 * A restaurant bot that takes bookings. The same code runs on every platform.
 *
 * Run `botmesh up -- node dist/main.js restaurant`, open one of the printed URLs and type `book`.
 * Set `STAFF_CHAT` to the key of the staff's chat, for example `telegram:-100123`. Without it, the
 * staff commands and the handoff are disabled.
 */

import { Bot, type Context, type Conversation, type Handler } from 'botmesh-client'

const ZONE = 'Europe/Vienna'
const HOUR_MS = 3_600_000
const SEATINGS = ['18:00', '19:00', '20:00', '21:00']
const HELP = {
  text: 'I book tables. For anything else, ask for a person.',
  buttons: ['Book', 'Person'],
}

interface Booking {
  chat: string
  day: string
  time: string
  guests: number
  name: string
  phone: string
}

export function restaurant(staff?: string): Bot {
  const bot = new Bot({ timeZone: ZONE, failureMessage: 'Something went wrong. Please call us.' })
  const booking = bot.conversation('booking', takeBooking, { cancelOn: { stop: 'Maybe later.' } })
  bot.onText(['book', 'table'], (ctx) => ctx.enter(booking))
  bot.onMessage(() => HELP)

  bot.onText(['human', 'person'], async (ctx) => {
    if (staff === undefined) return 'Please call us.'
    await ctx.handToPerson()
    return 'A member of our team will reply here.'
  })
  if (staff === undefined) return bot
  bot.onHandoff((ctx) => ctx.post(staff, `${ctx.chat}: ${ctx.text}`))

  // In a group chat, the key ends with the participant.
  const forStaff = (command: string, handler: Handler<Record<string, unknown>>): Bot =>
    bot.onCommand(command, (ctx) => `${ctx.chat}:`.startsWith(`${staff}:`) ? handler(ctx) : HELP)
  forStaff('list', listBookings)
  forStaff('answer', async (ctx) => {
    const [, guest, text] = /^(\S+:\S+)\s+(.+)$/s.exec(ctx.args) ?? []
    return guest && text ? await ctx.post(guest, text) : 'Usage: /answer CHAT TEXT'
  })
  forStaff(
    'done',
    (ctx) => /^\S+:\S+$/.test(ctx.args) ? ctx.handBack(ctx.args) : 'Usage: /done CHAT',
  )
  return bot
}

async function takeBooking(c: Conversation): Promise<void> {
  const booking: Booking = {
    chat: c.chat,
    day: await askDay(c),
    time: await askTime(c),
    guests: await askGuests(c),
    name: await c.ask('What is your name?'),
    phone: await c.ask('And your phone number?'),
  }
  while (true) {
    const summary = `${describe(booking)}. Is that right?`
    const choice = await c.askChoice(summary, ['Yes', 'Day', 'Time', 'Guests', 'Name'])
    if (choice === 'Yes') break
    if (choice === 'Day') booking.day = await askDay(c)
    if (choice === 'Time') booking.time = await askTime(c)
    if (choice === 'Guests') booking.guests = await askGuests(c)
    if (choice === 'Name') booking.name = await c.ask('What is your name?')
  }

  await c.shared<Booking[]>(booking.day).update((all = []) => [
    ...all.filter(({ chat }) => chat !== booking.chat),
    booking,
  ])
  const at = new Date(startOf(booking) - 3 * HOUR_MS)
  await c.remind('visit', `See you at ${booking.time}, ${booking.name}!`, { at })
  await c.say({ markdown: '**Booked.** We will remind you three hours before.' })
}

async function askDay(c: Conversation): Promise<string> {
  // A replay must show the same buttons, also after midnight.
  const first = await c.once('today', today)
  const buttons = [1, 2, 3, 4, 5, 6, 7].map((days) => {
    const id = new Date(Date.parse(first) + days * 24 * HOUR_MS).toISOString().slice(0, 10)
    return { id, title: shortDate(id) }
  })
  return c.askDate({ text: 'Which day?', buttons }, {
    check: (day) => day > today() ? undefined : 'We take bookings from tomorrow. Which day?',
  })
}

async function askTime(c: Conversation): Promise<string> {
  const hint = 'We seat guests on the hour, from 18:00 to 21:00. What time?'
  const time = await c.askTime({ text: 'What time?', buttons: SEATINGS }, {
    check: (time) => SEATINGS.includes(time.slice(0, 5)) ? undefined : hint,
  })
  return time.slice(0, 5)
}

function askGuests(c: Conversation): Promise<number> {
  const hint = 'We have tables for one to eight. How many guests?'
  return c.askInteger('How many guests?', { check: (n) => n >= 1 && n <= 8 ? undefined : hint })
}

/** Lists a day's bookings: `/list` or `/list 2027-01-31`. */
async function listBookings(ctx: Context): Promise<string> {
  const day = ctx.args || today()
  if (!/^\d{4}-\d\d-\d\d$/.test(day)) return 'Usage: /list or /list 2027-01-31'
  const all = await ctx.shared<Booking[]>(day).get()
  return all?.map(describe).join('\n') || 'No bookings.'
}

function describe({ day, time, name, guests, phone }: Booking): string {
  return `${shortDate(day)}, ${time}: ${name}, ${guests} guests, ${phone}`
}

/** Formats `2027-01-31` as `Sun 31 Jan`. */
function shortDate(day: string): string {
  const [weekday, date, month] = new Date(day).toUTCString().split(/,? /)
  return `${weekday} ${Number(date)} ${month}`
}

/** Returns the restaurant's local time in ISO format, which the Swedish locale uses. */
function localTime(ms: number): string {
  return new Date(ms).toLocaleString('sv-SE', { timeZone: ZONE }).replace(' ', 'T')
}

function today(): string {
  return localTime(Date.now()).slice(0, 10)
}

/** Returns the start of a booking in milliseconds since the Unix epoch. */
function startOf({ day, time }: Booking): number {
  const asUtc = Date.parse(`${day}T${time}Z`)
  return asUtc - (Date.parse(`${localTime(asUtc)}Z`) - asUtc)
}
