/** The request that a node sends for a turn, and the responses to it. */

import type { Message } from './content.js'
import { placeOf } from './diagnosis.js'
import {
  describe,
  isFinal,
  MismatchError,
  RetryAfterError,
  type ServiceDownError,
} from './errors.js'
import { isObject, stringify } from './json.js'

const VERSION = 1
/** How many causes of an error are searched for a retry instruction. */
const CAUSES_MAX = 8

export interface ConversationRequest {
  readonly name: string
  readonly input: unknown
  readonly id: string
  readonly caught_up?: boolean
  readonly deploy_check?: boolean
}

/** The facts about a request that are not in its body. */
export interface Envelope {
  readonly traceparent: string | undefined
  /** Whether a middleware has read the body, so that its size limit applies. */
  readonly isBehindParser: boolean
}

export interface TurnRequest extends Envelope {
  readonly minor?: number
  readonly id: string
  readonly attempt: number
  readonly chat: string
  readonly messages: readonly Message[]
  readonly state?: unknown
  readonly with_person?: boolean
  readonly conversation?: ConversationRequest | null
  readonly waiting?: { name: string; id: string }
  readonly transcript?: readonly (readonly [tag: string, body: unknown])[]
  readonly turn: { url: string; token: string }
}

/** A response with a JSON body. */
export interface Reply {
  readonly status: number
  readonly body: string
  readonly headers?: Record<string, string>
}

/** Returns why a body is not a turn request, or `undefined` if it is one. */
export function requestFault(body: unknown): string | undefined {
  if (!isObject(body)) return 'the body is not a JSON object'
  const { version, id, attempt, chat, messages, conversation, turn } = body
  if (version !== VERSION) {
    return `unsupported "version" ${JSON.stringify(version)}: this SDK supports ${VERSION}`
  }
  const hasStrings = (value: unknown, ...keys: string[]): boolean =>
    isObject(value) && keys.every((key) => typeof value[key] === 'string')
  const fields = {
    id: typeof id === 'string',
    attempt: typeof attempt === 'number',
    chat: typeof chat === 'string',
    messages: Array.isArray(messages) && messages.length > 0 &&
      messages.every((message) => hasStrings(message, 'id', 'text')),
    conversation: (conversation ?? null) === null || hasStrings(conversation, 'name'),
    turn: hasStrings(turn, 'url', 'token'),
  }
  const invalid = Object.entries(fields).find(([, isValid]) => !isValid)
  return invalid && `the field "${invalid[0]}" is missing or invalid`
}

export function errorReply(status: number, message: string, headers = {}): Reply {
  return { status, body: stringify({ error: { message } }), headers }
}

/** Returns the response for an error that a handler has thrown. */
export function failureReply(error: unknown): Reply {
  const [message, place] = [describe(error), placeOf(error)]
  let cause = error
  for (let depth = 0; depth < CAUSES_MAX && cause instanceof Error; depth += 1) {
    if (isFinal(cause)) {
      const code = cause instanceof MismatchError ? 'mismatch' : undefined
      return { status: 500, body: stringify({ error: { code, message, place, retry: false } }) }
    }
    if (cause instanceof RetryAfterError) {
      return errorReply(429, message, { 'retry-after': String(Math.ceil(cause.delayMs / 1000)) })
    }
    cause = cause.cause
  }
  return { status: 500, body: stringify({ error: { message, place } }) }
}

/** Returns the response that makes the message wait for a service. */
export function outageReply({ message, service }: ServiceDownError): Reply {
  return { status: 500, body: stringify({ error: { code: 'service_down', message, service } }) }
}
