import { deepEqual, equal } from 'node:assert/strict'
import { createServer, type ServerResponse } from 'node:http'
import { test } from 'node:test'

import { TestBot } from 'botmesh-client/testing'

import { assistant } from './assistant.js'
import { Model } from './openai.js'

type Script = (response: ServerResponse) => void

function send(response: ServerResponse, delta: object, finish_reason?: string): void {
  response.write(`data: ${JSON.stringify({ choices: [{ delta, finish_reason }] })}\n\n`)
  if (finish_reason !== undefined) response.end('data: [DONE]\n\n')
}

const says = (content: string): Script => (response) => send(response, { content }, 'stop')

const refunds = (order: string): Script => (response) => {
  const first = { index: 1, id: 'c1', function: { name: 'refund', arguments: '{"order":' } }
  send(response, { tool_calls: [first] })
  send(
    response,
    { tool_calls: [{ index: 1, function: { arguments: `"${order}"}` } }] },
    'tool_calls',
  )
}

test('the assistant', async (t) => {
  // The model's server plays one script for each request, and stores the prompts.
  const scripts: Script[] = []
  const prompts: string[][] = []
  const server = createServer(async (request, response) => {
    let body = ''
    for await (const chunk of request) body += String(chunk)
    const { messages } = JSON.parse(body) as { messages: { role: string; content: string }[] }
    prompts.push(messages.slice(1).map(({ role, content }) => `${role}: ${content}`))
    const script = scripts.shift() ?? says('The test has no script for this request.')
    script(response)
  })
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  t.after(() => {
    server.close(() => undefined)
    server.closeAllConnections()
  })
  const model = new Model(
    `http://127.0.0.1:${(server.address() as { port: number }).port}`,
    'm',
    'k',
  )
  const shop: string[] = []
  const node = await TestBot.start(assistant(model, (_key, request) => void shop.push(request)), {
    timeoutMs: 60_000,
  })
  t.after(() => node.stop())

  await t.test('streams an answer, stops it, and remembers it', async () => {
    const ann = node.user('ann')
    const canceled = new Promise<void>((resolve) => {
      scripts.push((response) => send(response.on('close', resolve), { content: 'Green tea is' }))
    })
    await ann.says('Which tea?')
    await ann.seesPreview('Green tea is')
    await ann.says('stop')
    await ann.hears('Green tea is')
    await canceled
    scripts.push(says('**Mild**.'))
    await ann.says('Is what?')
    equal((await ann.hears('Mild.')).markdown, '**Mild**.')
    deepEqual(prompts.at(-1), ['user: Which tea?', 'assistant: Green tea is', 'user: Is what?'])
  })

  await t.test('refunds once after a confirmation, a crash and an approval', async () => {
    const bob = node.user('bob')
    scripts.push(refunds('B42'), says('Done.'), says('You are welcome.'))
    await bob.says('Refund my samovar')
    await bob.hears('Refund 500 EUR for order B42?')
    await bob.taps('Yes')
    await bob.hears('A manager will review your refund.')
    await bob.says('Any news?')
    await bob.hears(/^Your refund is being reviewed/)
    await node.restart()
    const conversation = shop[0]?.split(' in ')[1] ?? ''
    await bob.signal('approved-B42', true, { conversation })
    await bob.hears('Done.')
    deepEqual(shop, [`review B42 for webchat:bob in ${conversation}`, 'refund 500 EUR for B42'])
    await bob.says('Thanks')
    await bob.hears('You are welcome.')
    for (const prompt of prompts.slice(-2)) {
      deepEqual(prompt.filter((line) => line.startsWith('tool:')), [
        'tool: The order was refunded.',
      ])
    }
  })

  await t.test('retries a rate limit and an unfinished answer, but not a bad request', async () => {
    const eve = node.user('eve')
    scripts.push(
      (response) => response.writeHead(429, { 'retry-after': '1' }).end('busy'),
      (response) => response.end('data: {"choices":[{"delta":{"content":"Hel"}}]}\n\n'),
      says('Hello.'),
      (response) => response.writeHead(400).end('too long'),
    )
    await eve.says('Hi')
    await eve.hears('Hello.')
    await eve.says('Hi again')
    await eve.hears('Sorry, I cannot answer right now.')
  })
})
