/**
 * Run by `tests/handler/clients.rs`. Prints each action and its fencing token as a JSON line.
 *
 * program.js count NODES SECRET CHAT TIMES    counts under the chat's turn
 * program.js hold NODES SECRET CHAT           takes the turn, and says when it is lost
 * program.js check NODES SECRET CHAT          does what `checks.ts` has, and says what held
 */

import { LeaseLostError, Mesh } from '../src/index.js'
import { CHECKS } from './checks.js'

declare const process: { argv: string[]; hrtime: { bigint(): bigint } }

/** Turns that are asked for at once. */
const TOGETHER = 5

const [what, nodes = '', secret = '', chat = '', times = '0'] = process.argv.slice(2)
const mesh = new Mesh({
  nodes,
  secret,
  prefix: 'clients',
  leaseMs: what === 'hold' ? 3000 : 15_000,
})

function now(): number {
  return Number(process.hrtime.bigint())
}

/** Adds one to the number that all programs share. */
async function count(number: number): Promise<void> {
  const ticket = await mesh.reserve(chat)
  const turn = await mesh.acquireTurn(ticket)
  const done = await turn.run(async () => {
    const start = now()
    const counted = ((await turn.checkpoint.load<number>()) ?? 0) + 1
    await turn.checkpoint.save(counted)
    return { counted, start, end: now() }
  })
  console.log(JSON.stringify({ number, ticket: ticket.seq, fence: turn.fence, ...done }))
}

/** Does nothing for as long as it may. */
async function hold(): Promise<void> {
  try {
    await mesh.withTurn(chat, async (turn) => {
      console.log(JSON.stringify({ fence: turn.fence }))
      await new Promise(() => undefined)
    })
  } catch (error) {
    if (!(error instanceof LeaseLostError)) throw error
    console.log(JSON.stringify({ lost: now(), reason: error.reason }))
  }
}

/** Does each check with clients and a chat of its own. */
async function check(): Promise<void> {
  // As its file reads while the group changes its secret.
  const secrets = `\n${secret}\nthe-next-secret-of-the-group\n`
  for (const [number, holds] of CHECKS.entries()) {
    const own = [0, 1].map(() => new Mesh({ nodes, secret: secrets, prefix: 'checks' }))
    const [one, other] = own as [Mesh, Mesh]
    await holds(one, other, `${chat}${number}`)
    await Promise.all(own.map((mesh) => mesh.stop()))
    console.log(JSON.stringify({ held: holds.name }))
  }
}

await mesh.start()
if (what === 'check') await check()
if (what === 'hold') await hold()
for (let first = 0; first < Number(times); first += TOGETHER) {
  const together = Math.min(TOGETHER, Number(times) - first)
  await Promise.all(Array.from({ length: together }, (_, index) => count(first + index)))
}
await mesh.stop()
