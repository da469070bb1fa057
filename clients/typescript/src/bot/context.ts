/** What a handler can read and do during a turn. */

import { type Content, encodeContent, type HistoryEntry, type Message } from './content.js'
import { milliseconds, NoRetryError } from './errors.js'
import { type AsJson, toJson } from './json.js'
import type { OnceOptions, Recorder } from './recorded.js'
import type { TurnRequest } from './request.js'
import { parseCommand } from './routes.js'
import { type CallInfo, type Source, stream, type Streamed, type StreamOptions } from './stream.js'
import type { Fields } from './transcript.js'
import type { Turn } from './turn.js'
import type { Warnings } from './warnings.js'

/** The number of conflicts after which `Shared.update` fails the attempt. */
const UPDATE_ATTEMPTS_MAX = 100

declare const INPUT: unique symbol

/** A registered conversation, whose input has the type `I`. Pass it to `enter`. */
export interface ConversationRef<I = void> {
  readonly name: string
  readonly [INPUT]?: (input: I) => void
}

/** A JSON value that all chats share. */
export interface Shared<T> {
  /** Returns the value, or `undefined` if there is none. A retry sees the same value. */
  get(): Promise<T | undefined>
  /** Stores `value` if the current value equals `expected`, and returns whether it did. */
  swap(expected: T | undefined, value: T | undefined): Promise<boolean>
  /** Stores and returns the result of `change`, which runs again after a conflict. */
  update(change: (current: T | undefined) => T): Promise<T>
}

/** What `Bot` and a context exchange. */
export interface Exchange {
  readonly turn: Turn
  readonly request: TurnRequest
  readonly conversations: { has(name: string): boolean }
  readonly recorder: Recorder
  readonly warnings: Warnings
  readonly hasHandoff: boolean
  enter?: { name: string; input: unknown }
}

/**
 * The argument of a handler. `S` is the type of the chat's state.
 *
 * Calls take effect in the order in which you make them. A retry does not repeat their effects.
 */
export class Context<S extends object = Record<string, unknown>> {
  /** The turn's id, which is the same in every attempt. */
  readonly id: string
  /** The chat key, such as `telegram:42`. */
  readonly chat: string
  /** The attempt number, starting at 1. */
  readonly attempt: number
  /** The W3C trace context of this turn, if the node exports traces. */
  readonly traceparent: string | undefined
  /** The turn's messages, oldest first. There are several only with `gatherMs`. */
  readonly messages: readonly Message[]
  /** The newest message. */
  readonly message: Message
  /** The texts of the messages, joined with line breaks. */
  readonly text: string
  /** The chat's open conversation, if a route runs while it waits. `enter` cannot start another. */
  readonly waiting: { readonly name: string; readonly id: string } | undefined
  /** The chat's state, `{}` at first. Changes are committed when the handler returns. */
  state: Partial<S>
  readonly #exchange: Exchange
  readonly #turn: Turn

  constructor(exchange: Exchange) {
    const { request } = exchange
    this.#exchange = exchange
    this.#turn = exchange.turn
    this.id = request.id
    this.chat = request.chat
    this.attempt = request.attempt
    this.traceparent = request.traceparent
    this.waiting = request.waiting
    this.messages = request.messages
    this.message = request.messages.at(-1) as Message
    this.text = request.messages.map(({ text }) => text).filter((text) => text !== '').join('\n')
    this.state = (request.state ?? {}) as Partial<S>
  }

  /** The text after a command: `tea` in `/order tea`. It is empty if the text is not a command. */
  get args(): string {
    return parseCommand(this.text)?.args ?? ''
  }

  /** Aborts when the turn is lost, for example after a timeout. Pass it to slow calls. */
  get signal(): AbortSignal {
    return this.#turn.signal
  }

  /** Sends a message to this chat. */
  say(content: Content): Promise<void> {
    return this.#do('say', () => ({ content: encodeContent(content) }))
  }

  /** Sends a message to another chat. */
  post(chat: string, content: Content): Promise<void> {
    return this.#do('post', () => ({ chat, content: encodeContent(content) }))
  }

  /** Shows the typing indicator until the next reply or the end of the turn. */
  typing(): Promise<void> {
    return this.#turn.call(async () => void await this.#turn.send('typing'), {
      isUnordered: true,
      isVoid: true,
    })
  }

  /** Reacts to the message with an emoji. It is not available in a conversation. */
  react(emoji: string): Promise<void> {
    return this.#do('react', () => ({ emoji }))
  }

  /** Hands the chat to a person. Its messages then go to `Bot.onHandoff`. */
  handToPerson(): Promise<void> {
    if (!this.#exchange.hasHandoff) {
      this.#exchange.warnings.warn(
        "after handToPerson, no route receives the chat's messages: add one with bot.onHandoff",
      )
    }
    return this.#do('hand_to_person', () => ({}))
  }

  /** Returns a chat that was handed to a person to the bot. */
  handBack(chat: string): Promise<void> {
    return this.#do('hand_back', () => ({ chat }))
  }

  /** Starts a conversation after this function returns. In a conversation, it switches to another. */
  enter(conversation: ConversationRef<void>): void
  enter<I>(conversation: ConversationRef<I>, input: I): void
  enter(name: string, input?: unknown): void
  enter(conversation: string | { name: string }, input?: unknown): void {
    if (this.#turn.reportIfLate()) return
    const name = typeof conversation === 'string' ? conversation : conversation.name
    const entered = this.#exchange.enter?.name
    if (!this.#exchange.conversations.has(name)) {
      throw new NoRetryError(`unknown conversation "${name}": register it with bot.conversation`)
    }
    if (entered !== undefined) {
      throw new NoRetryError(`cannot enter "${name}" after "${entered}": call enter only once`)
    }
    this.#exchange.enter = { name, input: toJson(input, `the input of "${name}"`) }
  }

  /**
   * Runs `work` and records its result as JSON. A later run of this handler or conversation gets the
   * recorded result. If `work` throws or is interrupted, it runs again with the same idempotency key.
   */
  once<T>(
    name: string,
    work: (call: CallInfo) => T | PromiseLike<T>,
    options: OnceOptions = {},
  ): Promise<AsJson<T>> {
    return this.#exchange.recorder.once(name, work, options, false) as Promise<AsJson<T>>
  }

  /**
   * Like `once`, but never starts `work` a second time. Returns `undefined` if an earlier run started
   * `work` and recorded no result. Use it for a service that has no idempotency keys.
   */
  atMostOnce<T>(
    name: string,
    work: (call: CallInfo) => T | PromiseLike<T>,
    options: OnceOptions = {},
  ): Promise<AsJson<T> | undefined> {
    return this.#exchange.recorder.once(name, work, options, true) as Promise<AsJson<T> | undefined>
  }

  /** Shows an answer while `source` produces it, and records the text like `once`. */
  stream<D = null>(
    name: string,
    source: Source,
    options: StreamOptions<D> = {},
  ): Promise<Streamed<D>> {
    const known = ['plain', 'about', 'errors', 'idleTimeoutMs', 'timeoutMs', 'data']
    this.#exchange.warnings.checkOptions('stream', options, known)
    const { failures } = this.#exchange.recorder
    return this.#turn.call(() => stream(this.#turn, name, source, options, failures))
  }

  /** Returns whether the user has stopped this turn or, in a conversation, one of its streams. */
  isStopped(): Promise<boolean> {
    return this.#turn.call(() => this.#turn.send<boolean>('is_stopped'), { isUnordered: true })
  }

  /** Returns the chat's earlier messages, oldest first. It requires the option `keepHistory`. */
  history(): Promise<HistoryEntry[]> {
    return this.#turn.call(() => this.#turn.send<HistoryEntry[]>('history'))
  }

  /** Adds an entry to the history that the user does not see. */
  addToHistory(
    entry: { kind: 'tool_call' | 'tool_result'; id: string; data: unknown } | {
      kind: 'note'
      data: unknown
    },
  ): Promise<void> {
    return this.#do('add_to_history', () => ({
      ...entry,
      data: toJson(entry.data, 'a history entry', true),
    }))
  }

  /** Sends `content` to this chat later. It replaces a pending reminder with the same key. */
  remind(key: string, content: Content, when: { afterMs: number } | { at: Date }): Promise<void> {
    return this.#do('remind', () => ({
      key,
      content: encodeContent(content),
      at: 'at' in when ? when.at.toISOString() : undefined,
      after_ms: 'afterMs' in when ? milliseconds(when.afterMs, 'afterMs') : undefined,
    }))
  }

  /** Cancels this chat's reminder with that key, if there is one. */
  cancelReminder(key: string): Promise<void> {
    return this.#do('cancel_reminder', () => ({ key }))
  }

  /**
   * Sends a value to a chat's conversation. `key` is an idempotency key. With `conversation`, only
   * the conversation that has this `conversationId` can receive the value.
   */
  sendSignal(
    chat: string,
    name: string,
    value: unknown,
    options: { key?: string; conversation?: string } = {},
  ): Promise<void> {
    this.#exchange.warnings.checkOptions('sendSignal', options, ['key', 'conversation'])
    return this.#do('signal', () => ({
      chat,
      name,
      value: toJson(value, `the signal "${name}"`),
      key: options.key,
      conversation: options.conversation,
    }))
  }

  /** Accesses the shared value with that name. */
  shared<T = unknown>(name: string): Shared<T> {
    const turn = this.#turn
    const encode = (value: unknown): unknown => toJson(value, `the shared value "${name}"`)
    const get = async (mode: Fields = {}): Promise<T | undefined> =>
      (await turn.send<T | null>('shared_get', { name, ...mode })) ?? undefined
    const swap = (expected: unknown, value: unknown, mode: Fields = {}): Promise<boolean> =>
      turn.send('shared_swap', { name, expected: encode(expected), value: encode(value), ...mode })
    const queued = turn.hasMinor1 ? { update: true } : undefined
    return {
      get: () => turn.call(() => get()),
      swap: (expected, value) => turn.call(() => swap(expected, value)),
      update: (change) =>
        turn.call(async () => {
          for (let attempt = 0; attempt < UPDATE_ATTEMPTS_MAX; attempt += 1) {
            const current = await get(queued)
            // `change` may modify its argument.
            const expected = encode(current)
            let value: T, encoded: unknown
            try {
              value = change(current)
              encoded = encode(value)
            } catch (error) {
              // A queued read is tentative, so the error counts only if the node confirms the value.
              const abort = { name, expected, ...queued, abort: true }
              if (!queued || await turn.send<boolean>('shared_swap', abort)) throw error
              continue
            }
            if (await swap(expected, encoded, queued)) return value
          }
          throw new Error(`other chats changed "${name}" ${UPDATE_ATTEMPTS_MAX} times in a row`)
        }),
    }
  }

  /** Returns the contents of a message's file. Defaults to the turn's newest file and to 32 MiB. */
  download(message?: Message, options: { bytesMax?: number } = {}): Promise<Uint8Array> {
    const { id } = message ?? this.messages.filter(({ file }) => file).at(-1) ?? this.message
    return this.#turn.call(() => this.#turn.download(id, options.bytesMax))
  }

  #do(op: string, fields: () => Fields): Promise<void> {
    return this.#turn.call(async () => void await this.#turn.send(op, fields()), { isVoid: true })
  }
}
