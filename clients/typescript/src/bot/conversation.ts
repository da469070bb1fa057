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
import { InvalidAnswerError, milliseconds, NoAnswerError } from './errors.js'
import { toJson } from './json.js'
import { ASK_OPTIONS, type Asked, type AskOptions, Signal } from './question.js'
import type { ConversationRequest } from './request.js'
import { encodeAbout } from './stream.js'
import type { Turn } from './turn.js'

/** A choice whose value differs from its title. */
export interface Choice<T> {
  title: string
  value: T
}

/** A message that has a file. Pass it to `download`. */
export interface FileMessage extends Message {
  readonly file: ReceivedFile
}

type Answer =
  | { status: 'answered'; value: unknown; message: Message }
  | { status: 'received'; name: string; value: unknown }
  | { status: 'timed_out' | 'exhausted' }

/** The error text for a rejected answer, or the value of an accepted one. */
type Verdict = string | { value?: unknown }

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
  /** Whether `botmesh deploy check` is replaying the conversation. No call is executed then. */
  readonly isDeployCheck: boolean
  readonly #turn: Turn
  readonly #exchange: Exchange
  readonly #cleanup: true | undefined

  constructor(exchange: Exchange, conversation: ConversationRequest, cleanup: boolean) {
    super(exchange)
    this.#turn = exchange.turn
    this.#exchange = exchange
    this.#cleanup = cleanup || undefined
    this.isDeployCheck = conversation.deploy_check === true
    this.input = conversation.input as I
    this.conversationId = conversation.id
  }

  /** Asks for text. Buttons in `content` are suggestions. */
  ask<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<string, R, N> = {},
  ): Asked<string, R, N> {
    return this.#ask(content, { expect: 'text' }, options)
  }

  /** Asks for a number, which can have a fraction. */
  askNumber<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<number, R, N> = {},
  ): Asked<number, R, N> {
    return this.#ask(content, { expect: 'number' }, options)
  }

  /** Asks for a whole number. */
  askInteger<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<number, R, N> = {},
  ): Asked<number, R, N> {
    return this.#ask(content, { expect: 'integer' }, options)
  }

  /** Asks for a date, and returns it as `YYYY-MM-DD`. */
  askDate<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<string, R, N> = {},
  ): Asked<string, R, N> {
    return this.#ask(content, { expect: 'date' }, options)
  }

  /** Asks for a time of day, and returns it as `HH:MM:SS`. */
  askTime<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<string, R, N> = {},
  ): Asked<string, R, N> {
    return this.#ask(content, { expect: 'time' }, options)
  }

  /** Asks for yes or no in the user's language. */
  confirm<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<boolean, R, N> = {},
  ): Asked<boolean, R, N> {
    return this.#ask(content, { expect: 'confirm' }, options)
  }

  /** Asks for one of the choices, and returns its title or its `value`. */
  askChoice<T extends string, R = never, N extends string = never>(
    content: Content,
    choices: readonly T[],
    options?: AskOptions<T, R, N>,
  ): Asked<T, R, N>
  askChoice<T, R = never, N extends string = never>(
    content: Content,
    choices: readonly Choice<T>[],
    options?: AskOptions<T, R, N>,
  ): Asked<T, R, N>
  askChoice(
    content: Content,
    choices: readonly (string | Choice<unknown>)[],
    options: AskOptions<unknown, unknown, string> = {},
  ): Promise<unknown> {
    const all = choices.map((one) => typeof one === 'string' ? { title: one, value: one } : one)
    const question = { expect: 'choice', choices: all.map(({ title }) => title) }
    return this.#ask(content, question, options, (index) => all[index as number]?.value)
  }

  /** Asks for a file, and returns its message. */
  askFile<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<FileMessage, R, N> = {},
  ): Asked<FileMessage, R, N> {
    return this.#ask(content, { expect: 'file' }, options, (_, message) => message as FileMessage)
  }

  /** Asks for a location. */
  askLocation<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<Location, R, N> = {},
  ): Asked<Location, R, N> {
    return this.#ask(content, { expect: 'location' }, options)
  }

  /** Asks for a contact. */
  askContact<R = never, N extends string = never>(
    content: Content,
    options: AskOptions<Contact, R, N> = {},
  ): Asked<Contact, R, N> {
    return this.#ask(content, { expect: 'contact' }, options)
  }

  /** Pauses the conversation. The timer is stored in the cluster, so it can last for days. */
  sleep(ms: number): Promise<void> {
    return this.#turn.call(async () => {
      await this.#turn.send('sleep', { ms: milliseconds(ms, 'a sleep'), cleanup: this.#cleanup })
    }, { isWait: true })
  }

  /**
   * Waits for a signal and returns its value, which is not checked against `T`. Throws
   * `NoAnswerError` after `timeoutMs`. By default, it waits indefinitely.
   */
  waitFor<T = unknown>(name: string, options: { timeoutMs?: number } = {}): Promise<T> {
    type Waited = { status: 'received'; value: T } | { status: 'timed_out' }
    this.#exchange.warnings.checkOptions('waitFor', options, ['timeoutMs'])
    return this.#turn.call(async () => {
      const fields = { name, within_ms: milliseconds(options.timeoutMs, 'timeoutMs') }
      const waited = await this.#turn.send<Waited>('wait_for', {
        ...fields,
        cleanup: this.#cleanup,
      })
      if (waited.status === 'timed_out') throw new NoAnswerError(waited.status)
      return waited.value
    }, { isWait: true })
  }

  #ask<T, R, N extends string>(
    question: Content,
    type: { expect: string; choices?: string[] },
    options: AskOptions<T, R, N>,
    read = (value: unknown, _message: Message): T => value as T,
  ): Asked<T, R, N> {
    const turn = this.#turn
    const { check, parse, attempts, timeoutMs, otherwise, id, about, formerly, orSignal } = options
    this.#exchange.warnings.checkOptions('question', options, ASK_OPTIONS)
    const text = typeof question === 'string' ? question : question?.text ?? question?.markdown
    return turn.call<unknown>(async () => {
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
          formerly: formerly === undefined ? undefined : [formerly].flat(),
          or_signals: orSignal === undefined ? undefined : [orSignal].flat(),
          cleanup: this.#cleanup,
        })
        if (answer.status === 'received') return new Signal(answer.name, answer.value)
        if (answer.status !== 'answered') throw new NoAnswerError(answer.status)
        const value = read(answer.value, answer.message)
        const verdict = (check && await this.#check(() => check(value), answer.value)) ??
          (parse ? await this.#parse(() => parse(value), answer.value) : { value })
        if (typeof verdict !== 'string') return verdict.value
        if (rejected === attempts) throw new NoAnswerError('exhausted')
        content = encodeContent(verdict === '' ? question : withChoicesOf(question, verdict))
      }
    }, { isWait: true, question: text ?? '' }) as Asked<T, R, N>
  }

  #check(check: () => unknown, answer: unknown): Promise<string | null> {
    return this.#record(answer, async () => {
      const text: unknown = (await check()) ?? null
      if (text === null || typeof text === 'string') return text as string | null
      throw new TypeError(`check returned a ${typeof text}: return an error text or undefined`)
    })
  }

  #parse(parse: () => unknown, answer: unknown): Promise<Verdict> {
    return this.#record<Verdict>(['parse', answer], async () => {
      try {
        return { value: toJson(await parse(), 'the result of parse', true) }
      } catch (error) {
        if (error instanceof InvalidAnswerError) return error.message
        throw error
      }
    })
  }

  #record<T>(answer: unknown, work: () => Promise<T>): Promise<T> {
    // A question that a deployment has changed is asked again, and its new answer needs a new check.
    const digest = createHash('sha256').update(JSON.stringify(answer)).digest('hex').slice(0, 16)
    return this.#exchange.recorder.run({ name: `check-${digest}` }, work) as Promise<T>
  }
}

/** The error text becomes a new question, so it needs its own copy of the buttons. */
function withChoicesOf(question: Content, text: string): Content {
  if (typeof question === 'string') return text
  const { buttons, list } = question
  return { text, ...(buttons && { buttons }), ...(list && { list }) }
}
