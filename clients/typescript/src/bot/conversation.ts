/** The questions and waits of a conversation. The node stores the answers and replays them. */

import { createHash } from 'node:crypto'

import {
  type Contact,
  type Content,
  encodeContent,
  type Location,
  type Message,
  type ReceivedFile,
} from './content.js'
import { Context, type Exchange } from './context.js'
import { milliseconds, NoAnswerError } from './errors.js'
import { encodeAbout } from './stream.js'
import type { Turn } from './turn.js'

export interface AskOptions<T> {
  /**
   * Returns an error text to reject the answer and ask again, or `undefined` to accept it. Its
   * result is recorded as with `once`, so it can read a clock or a database.
   */
  check?: (answer: T) => string | undefined | PromiseLike<string | undefined>
  /**
   * Throws `NoAnswerError` after this many answers that `check` rejects, or after the remaining
   * number of consecutive answers of the wrong type. By default, there is no limit.
   */
  attempts?: number
  /** Throws `NoAnswerError` if the user does not answer in time. */
  timeoutMs?: number
  /** The text that is sent after an answer of the wrong type. */
  otherwise?: string
  /** Names the question, so that its wording can change while users are in the conversation. */
  id?: string
  /**
   * The JSON data that the answer refers to. If it changes, the question is asked again. With an
   * `id`, the default is the numbers in the question's text.
   */
  about?: unknown
}

/** A choice whose value differs from its title. */
export interface Choice<T> {
  title: string
  value: T
}

/** A message that has a file. Pass it to `download`. */
export interface FileMessage extends Message {
  readonly file: ReceivedFile
}

type Answer = { status: 'answered'; value: unknown; message: Message } | {
  status: 'timed_out' | 'exhausted'
}

/**
 * The argument of a conversation. `I` is the type of the input that `enter` received.
 *
 * The function stops at a question, a sleep or a wait, and runs again from its start when that ends.
 * Earlier calls then return their stored results. Wrap side effects, and values that can change, in
 * `once`. `messages`, `text` and `state` start each run as they were when the conversation began.
 */
export class Conversation<S extends object = Record<string, unknown>, I = void> extends Context<S> {
  readonly input: I
  /** Identifies this conversation, for example as the target of a signal. */
  readonly conversationId: string
  readonly #turn: Turn

  constructor(exchange: Exchange, conversation: { id: string; input: unknown }) {
    super(exchange)
    this.#turn = exchange.turn
    this.input = conversation.input as I
    this.conversationId = conversation.id
  }

  /** Asks for text. Buttons in `content` are suggestions. */
  ask(content: Content, options: AskOptions<string> = {}): Promise<string> {
    return this.#ask(content, { expect: 'text' }, options)
  }

  /** Asks for a number, which can have a fraction. */
  askNumber(content: Content, options: AskOptions<number> = {}): Promise<number> {
    return this.#ask(content, { expect: 'number' }, options)
  }

  /** Asks for a whole number. */
  askInteger(content: Content, options: AskOptions<number> = {}): Promise<number> {
    return this.#ask(content, { expect: 'integer' }, options)
  }

  /** Asks for a date, and returns it as `YYYY-MM-DD`. */
  askDate(content: Content, options: AskOptions<string> = {}): Promise<string> {
    return this.#ask(content, { expect: 'date' }, options)
  }

  /** Asks for a time of day, and returns it as `HH:MM:SS`. */
  askTime(content: Content, options: AskOptions<string> = {}): Promise<string> {
    return this.#ask(content, { expect: 'time' }, options)
  }

  /** Asks for yes or no in the user's language. */
  confirm(content: Content, options: AskOptions<boolean> = {}): Promise<boolean> {
    return this.#ask(content, { expect: 'confirm' }, options)
  }

  /** Asks for one of the choices, and returns its title or its `value`. */
  askChoice<T extends string>(
    content: Content,
    choices: readonly T[],
    options?: AskOptions<T>,
  ): Promise<T>
  askChoice<T>(content: Content, choices: readonly Choice<T>[], options?: AskOptions<T>): Promise<T>
  askChoice(
    content: Content,
    choices: readonly (string | Choice<unknown>)[],
    options: AskOptions<unknown> = {},
  ): Promise<unknown> {
    const all = choices.map((one) => typeof one === 'string' ? { title: one, value: one } : one)
    const question = { expect: 'choice', choices: all.map(({ title }) => title) }
    return this.#ask(content, question, options, (index) => all[index as number]?.value)
  }

  /** Asks for a file, and returns its message. */
  askFile(content: Content, options: AskOptions<FileMessage> = {}): Promise<FileMessage> {
    return this.#ask(content, { expect: 'file' }, options, (_, message) => message as FileMessage)
  }

  /** Asks for a location. */
  askLocation(content: Content, options: AskOptions<Location> = {}): Promise<Location> {
    return this.#ask(content, { expect: 'location' }, options)
  }

  /** Asks for a contact. */
  askContact(content: Content, options: AskOptions<Contact> = {}): Promise<Contact> {
    return this.#ask(content, { expect: 'contact' }, options)
  }

  /** Pauses the conversation. The timer is stored in the cluster, so it can last for days. */
  sleep(ms: number): Promise<void> {
    const turn = this.#turn
    return turn.call(async () => void await turn.send('sleep', { ms: milliseconds(ms, 'a sleep') }))
  }

  /**
   * Waits for a signal and returns its value, which is not checked against `T`. Throws
   * `NoAnswerError` after `timeoutMs`. By default, it waits indefinitely.
   */
  waitFor<T = unknown>(name: string, options: { timeoutMs?: number } = {}): Promise<T> {
    type Waited = { status: 'received'; value: T } | { status: 'timed_out' }
    return this.#turn.call(async () => {
      const fields = { name, within_ms: milliseconds(options.timeoutMs, 'timeoutMs') }
      const waited = await this.#turn.send<Waited>('wait_for', fields)
      if (waited.status === 'timed_out') throw new NoAnswerError(waited.status)
      return waited.value
    })
  }

  #ask<T>(
    question: Content,
    type: { expect: string; choices?: string[] },
    { check, attempts, timeoutMs, otherwise, id, about }: AskOptions<T>,
    read = (value: unknown, _message: Message): T => value as T,
  ): Promise<T> {
    const turn = this.#turn
    return turn.call(async () => {
      let content = encodeContent(question)
      // Each round waits for the user, and the node limits the number of stored answers.
      for (let rejected = 1;; rejected += 1) {
        const answer = await turn.send<Answer>('ask', {
          content,
          ...type,
          attempts: attempts === undefined ? undefined : attempts - rejected + 1,
          timeout_ms: milliseconds(timeoutMs, 'timeoutMs'),
          otherwise,
          id,
          about: encodeAbout(about),
        })
        if (answer.status !== 'answered') throw new NoAnswerError(answer.status)
        const value = read(answer.value, answer.message)
        const text = check === undefined ? null : await this.#check(check, value, answer.value)
        if (text === null) return value
        if (rejected === attempts) throw new NoAnswerError('exhausted')
        content = text === '' ? encodeContent(question) : withChoicesOf(question, text)
      }
    })
  }

  #check<T>(
    check: NonNullable<AskOptions<T>['check']>,
    value: T,
    answer: unknown,
  ): Promise<string | null> {
    // A question that a deployment has changed is asked again, and its new answer needs a new check.
    const digest = createHash('sha256').update(JSON.stringify(answer)).digest('hex').slice(0, 16)
    return this.#turn.callback(() =>
      this.once(`check-${digest}`, async () => {
        const text: unknown = (await check(value)) ?? null
        if (text === null || typeof text === 'string') return text as string | null
        throw new TypeError(`check returned a ${typeof text}: return an error text or undefined`)
      })
    )
  }
}

/** The error text becomes a new question, so it needs its own copy of the buttons. */
function withChoicesOf(question: Content, text: string): Content {
  if (typeof question === 'string') return text
  const { buttons, list } = question
  return { text, ...(buttons && { buttons }), ...(list && { list }) }
}
