/** Serves an example: `botmesh up -- node dist/main.js restaurant`, or `assistant`. */

import process from 'node:process'

import { assistant } from './assistant.js'
import { Model } from './openai.js'
import { restaurant } from './restaurant.js'

const { STAFF_CHAT, MODEL_URL, MODEL_NAME, MODEL_KEY } = process.env

if (process.argv[2] === 'restaurant') {
  // There is no default: anyone could open a well-known chat id in the chat page.
  await restaurant(STAFF_CHAT).run()
} else if (process.argv[2] === 'assistant') {
  // The defaults suit a local llama.cpp server.
  const url = MODEL_URL ?? 'http://127.0.0.1:8080/v1'
  const model = new Model(url, MODEL_NAME ?? 'default', MODEL_KEY ?? 'none')
  await assistant(model, (key, request) => console.log(`shop: ${request} (idempotency key ${key})`))
    .run()
} else {
  throw new Error('usage: node dist/main.js restaurant|assistant')
}
