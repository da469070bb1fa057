/**
 * Sends a turn's operations to the node, one at a time, until the turn ends.
 *
 * When a conversation has to wait, the operation's promise never settles, and the response is sent
 * without waiting for the function. An exception would not do, because any `catch` could swallow it.
 */

import { never, Queue } from './call.js'
import type { Outages } from './diagnosis.js'
import {
  ConversationEndedError,
  describe,
  NoRetryError,
  OperationError,
  TooLongError,
  TurnEndedError,
} from './errors.js'
import { RecordedFailure } from './failure.js'
import { isObject, parse, stringify } from './json.js'
import type { TurnRequest } from './request.js'
import { type Fields, Transcript } from './transcript.js'

const UNREACHABLE = 'the node has stopped, or its handler_turn_url is not reachable from here'

export class Link {
  readonly transcript: Transcript
  ending: Error | 'suspended' | 'finished' | undefined
  /** The question that the response has to carry. */
  wait: Fields | undefined
  /** Whether the node has the protocol's minor version 1. An older node rejects its fields. */
  readonly hasMinor1: boolean
  outages: Outages | undefined
  protected onEnd = (): void => undefined
  readonly #abort = new AbortController()
  readonly #requests = new Queue()
  readonly #node: TurnRequest['turn']
  #isInCall = false

  constructor(request: TurnRequest) {
    this.transcript = new Transcript(request)
    this.hasMinor1 = (request.minor ?? 0) >= 1
    this.#node = request.turn
  }

  /** Aborts when the turn is lost. */
  get signal(): AbortSignal {
    return this.#abort.signal
  }

  /** Ends the turn as failed, whatever the handler does afterward. */
  lose(why: string): void {
    if (this.ending === undefined) this.#end(new TurnEndedError(why))
  }

  /** Fails the turn without a retry. The handler stops at its current call, so no `catch` runs. */
  fail(why: string, type = NoRetryError): void {
    this.#end(new type(why))
  }

  /** Ends the turn if a call has met an outage, so that the call is not recorded as failed. */
  endIfOutage(error: unknown): boolean {
    const outage = this.outages?.find(error)
    if (outage !== undefined) this.#end(outage)
    return outage !== undefined
  }

  /** Sends one operation and returns its result. */
  async send<T = null>(op: string, fields: Fields = {}): Promise<T> {
    const locked = this.#requests.lock()
    if (locked !== undefined) await locked
    try {
      if (this.ending === undefined) {
        const body = this.transcript.take(op, fields) ?? await this.#post(op, fields)
        if (isObject(body) && 'result' in body) return body['result'] as T
        this.#raise(op, body)
      }
    } finally {
      this.#requests.unlock()
    }
    return this.#afterEnd()
  }

  /** Returns the contents of a message's file. */
  async download(messageId: string, bytesMax: number | undefined): Promise<Uint8Array> {
    const limit = bytesMax === undefined ? '' : `?bytes_max=${bytesMax}`
    await this.#requests.lock()
    try {
      const path = `/files/${encodeURIComponent(messageId)}${limit}`
      const response = await this.#fetch('download', path, null)
      if (response?.status === 200) return response.bytes
      this.#raise('download', response && parse(response.bytes))
    } finally {
      this.#requests.unlock()
    }
    return this.#afterEnd()
  }

  async #post(op: string, fields: Fields): Promise<unknown> {
    const wasInCall = this.#isInCall
    const whole = { op, ...fields, ...(!wasInCall && this.transcript.progress(op, fields)) }
    if (op === 'ask' && !wasInCall && this.transcript.isCaughtUp) {
      this.wait = whole
      return this.#end('suspended')
    }
    const response = await this.#fetch(op, '', stringify(whole))
    if (response === undefined) return undefined
    const [{ status }, body] = [response, parse(response.bytes)]
    if (!isObject(body)) {
      const { url } = this.#node
      return this.lose(`${url} responded to ${op} with status ${status}: check handler_turn_url`)
    }
    if (status === 400 || status === 413) {
      // A rejected operation has no entry, so its replay could use that of the next operation.
      if (!wasInCall) this.transcript.close()
    } else if (op.endsWith('_begin')) {
      this.#isInCall = isObject(body['result']) && body['result']['status'] === 'run'
    } else if (op.endsWith('_end') || (op === 'stream_delta' && status !== 200)) {
      this.#isInCall = false
    }
    return body
  }

  /** Returns `undefined` if the turn has ended. */
  async #fetch(
    op: string,
    path: string,
    body: string | null,
  ): Promise<{ status: number; bytes: Uint8Array } | undefined> {
    if (this.ending !== undefined) return undefined
    const { url, token } = this.#node
    // `fetch` leaves a listener on its signal, so each request gets its own.
    const request = new AbortController()
    const cancel = (): void => request.abort()
    this.signal.addEventListener('abort', cancel)
    try {
      const response = await fetch(url + path, {
        method: body === null ? 'GET' : 'POST',
        headers: { authorization: `Bearer ${token}`, 'content-type': 'application/json' },
        body,
        redirect: 'manual',
        signal: request.signal,
      })
      return { status: response.status, bytes: new Uint8Array(await response.arrayBuffer()) }
    } catch (error) {
      // The outcome is unknown, so neither a repetition nor the next operation would be safe.
      this.lose(`cannot send ${op} to ${url} (${describe(error)}): ${UNREACHABLE}`)
      return undefined
    } finally {
      this.signal.removeEventListener('abort', cancel)
    }
  }

  /** Throws the error of a response, or ends the turn. */
  #raise(op: string, body: unknown): void {
    if (this.ending !== undefined) return
    const error = isObject(body) && isObject(body['error']) ? body['error'] : {}
    const { code, field, retry, effect, error_data: data } = error
    const message = String(error['message'])
    if (typeof code !== 'string') {
      const { url } = this.#node
      return this.lose(`the response of ${url} to ${op} has no result: check handler_turn_url`)
    }
    if (code === 'suspended') return this.#end('suspended')
    if (code === 'expired') return this.lose(`the node has ended the turn: ${message}`)
    if (effect === 'complete') return this.fail(message)
    if (code === 'canceled' || code === 'timed_out') throw new ConversationEndedError(code)
    if (error['too_long'] === true) throw new TooLongError(op, message)
    if (isObject(data)) throw new RecordedFailure(message, data, retry !== false)
    const name = typeof field === 'string' ? field : undefined
    const isUnstorable = name === 'value' || name === 'data'
    throw new OperationError(op, code, message, name, retry !== false && !isUnstorable)
  }

  #end(ending: Error | 'suspended'): void {
    if (this.ending !== undefined) return
    this.ending = ending
    if (ending instanceof Error) this.#abort.abort(ending)
    this.onEnd()
  }

  #afterEnd(): Promise<never> {
    return this.ending instanceof TurnEndedError ? Promise.reject(this.ending) : never()
  }
}
