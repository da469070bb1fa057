/** Verifies Standard Webhooks signatures (https://www.standardwebhooks.com). */

import { Buffer } from 'node:buffer'
import { createHmac, timingSafeEqual } from 'node:crypto'

/** How far a request's timestamp can be from this machine's clock. */
const TOLERANCE_SECONDS = 300

/** Returns the key of a secret. Throws `TypeError`, without the secret, if it is malformed. */
export function parseSecret(given: string): Uint8Array {
  const secret = given.trim()
  if (secret === '') throw new TypeError('the handler secret is empty: set it or omit it')
  if (!secret.startsWith('whsec_')) return Buffer.from(secret)
  const encoded = secret.slice('whsec_'.length)
  if (!/^[A-Za-z0-9+/]{2,}={0,2}$/.test(encoded)) {
    throw new TypeError('invalid handler secret: the text after "whsec_" must be base64')
  }
  return Buffer.from(encoded, 'base64')
}

/** Returns why the request is not authentic, or `undefined` if it is. */
export function signatureFault(
  keys: readonly Uint8Array[],
  header: (name: string) => string | undefined,
  body: Uint8Array,
  nowMs = Date.now(),
): string | undefined {
  const names = ['webhook-id', 'webhook-timestamp', 'webhook-signature']
  const missing = names.find((name) => !header(name))
  if (missing !== undefined) {
    return `the header ${missing} is missing: give the node this handler's secret`
  }
  const [id, timestamp, signatures] = names.map(header) as [string, string, string]
  const isSigned = keys.some((key) => {
    const digest = createHmac('sha256', key).update(`${id}.${timestamp}.`).update(body)
    const expected = Buffer.from(`v1,${digest.digest('base64')}`)
    return signatures.split(' ').map((one) => Buffer.from(one))
      .some((one) => one.length === expected.length && timingSafeEqual(one, expected))
  })
  if (!isSigned) {
    return 'invalid webhook-signature: the node and the handler must have the same secret'
  }
  if (!/^\d+$/.test(timestamp) || Math.abs(nowMs / 1000 - Number(timestamp)) > TOLERANCE_SECONDS) {
    return `webhook-timestamp is not within ${TOLERANCE_SECONDS} s of this clock: check both clocks`
  }
  return undefined
}
