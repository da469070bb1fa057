/** A bot: its routes, conversations and options, and the ways to serve it. */

import { createHash } from 'node:crypto'
import process from 'node:process'

import { Call } from './call.js'
import { type Content, encodeContent, type Message } from './content.js'
import { Context, type ConversationRef, type Exchange } from './context.js'
import { Conversation } from './conversation.js'
import { Outages } from './diagnosis.js'
import { ConversationEndedError, milliseconds, NoAnswerError, NoRetryError } from './errors.js'
import { type ErrorClass, Failures } from './failure.js'
import { isObject, parse, stringify, toJson } from './json.js'
import { Recorder } from './recorded.js'
import {
  type Envelope,
  errorReply,
  failureReply,
  outageReply,
  type Reply,
  requestFault,
  type TurnRequest,
} from './request.js'
import { kindOf, MESSAGE_KINDS, type MessageKind, normalize, parseCommand } from './routes.js'
import {
  Endpoint,
  type NodeRequest,
  type NodeResponse,
  type Server,
  type Service,
} from './server.js'
import { Secret } from './secret.js'
import { Turn } from './turn.js'
import { Warnings } from './warnings.js'

export interface BotOptions {
  /**
   * The secret with which nodes sign requests. Defaults to `BOTMESH_HANDLER_SECRET`, or else to the
   * contents of `BOTMESH_HANDLER_SECRET_FILE`, which is reloaded.
   */
  secret?: string | undefined
  /** The number of history entries to store for each chat. */
  keepHistory?: number
  /** The text that the user receives if every attempt fails. */
  failureMessage?: string
  /** The text that the user receives while a conversation is held. */
  heldMessage?: string
  /** The option `errors` for every recorded call. */
  errors?: readonly ErrorClass[]
  /** The option `definite` for every recorded call. */
  definiteErrors?: readonly ErrorClass[]
  /** The error classes, and codes such as `ECONNREFUSED`, that act like `ServiceDownError`. */
  outages?: readonly (ErrorClass | string)[]
  /** The time limit of a handler, or of one run of a conversation. Defaults to one minute. */
  timeoutMs?: number
  /**
   * Handles messages in one turn until the user pauses for this long. Texts and commands that have
   * a route are handled separately.
   */
  gatherMs?: number
  /** Words that stop a running answer. */
  stopOn?: readonly string[]
  /** The IANA time zone in which answers such as "tomorrow" are read. */
  timeZone?: string
  /** Ignores messages in group chats unless they address the bot. */
  requireMention?: boolean
  /** Receives each error that fails a turn. Defaults to printing it to standard error. */
  onError?: (error: unknown, chat: string | undefined) => void
}

export interface ConversationOptions {
  /** Words that end the conversation, each with the bot's reply. */
  cancelOn?: Readonly<Record<string, string>>
  /** Ends the conversation if a question is not answered in time. */
  timeoutMs?: number
  /** The text that is sent when `timeoutMs` ends the conversation. */
  timeoutMessage?: string
  /** The reply to a message that arrives during `sleep` or `waitFor`. */
  busyMessage?: string
  /** Makes the open wait throw `ConversationEndedError` after a cancel word or `timeoutMs`. */
  cleanup?: boolean
}

export interface ListenOptions {
  /** Defaults to the host in `BOTMESH_HANDLER_LISTEN`, or else 127.0.0.1. */
  host?: string
  /** Defaults to the port in `BOTMESH_HANDLER_LISTEN`, or else `PORT`, or else 3000. */
  port?: number
  /** Replaces the bot's secret for this server. */
  secret?: string
}

/** Content that a handler returns is its last reply, and is committed together with the state. */
export type Handled = Content | void | PromiseLike<Content | void>

export type Handler<S extends object> = (ctx: Context<S>) => Handled

/** Returns the function to run if the route matches. */
type Route<S extends object> = (ctx: Context<S>) => (() => Handled) | false

/**
 * A chat bot that Botmesh nodes call over HTTP. `S` is the type of each chat's state.
 *
 * The first route that matches handles a message. If none matches, the message is ignored.
 */
export class Bot<S extends object = Record<string, unknown>> {
  /** A request listener for `node:http`, Express and similar servers. It requires a secret. */
  readonly listener: (request: NodeRequest, response: NodeResponse) => void
  /** A handler for servers that use `Request` and `Response`. It requires a secret. */
  readonly fetch: (request: Request) => Promise<Response>
  readonly #routes: Route<S>[] = []
  readonly #exactTexts: string[] = []
  readonly #conversations = new Map<
    string,
    { run: (c: Conversation<S, never>) => Handled; settings: object; cleanup: boolean }
  >()
  readonly #settings: object
  readonly #failures: Failures
  readonly #warnings = new Warnings()
  readonly #secret: Secret | undefined
  readonly #outages: Outages
  readonly #mounted: Endpoint
  readonly #service: Service
  readonly #onError: NonNullable<BotOptions['onError']>
  #fallback: Handler<S> | undefined
  #withPerson: Handler<S> | undefined
  #cachedManifest: { revision: string; body: string } | undefined

  constructor(options: BotOptions = {}) {
    const {
      secret,
      keepHistory,
      failureMessage,
      heldMessage,
      errors,
      definiteErrors,
      outages,
      timeoutMs,
      gatherMs,
      stopOn,
      timeZone,
      requireMention,
      onError,
      ...unknown
    } = options
    rejectUnknown(unknown, 'bot')
    this.#secret = Secret.configured(secret)
    this.#outages = new Outages(outages)
    this.#onError = onError ?? printError
    this.#failures = new Failures(errors, definiteErrors)
    this.#settings = {
      keep_history: keepHistory,
      failure_message: failureMessage,
      held_message: heldMessage,
      timeout_ms: milliseconds(timeoutMs, 'timeoutMs'),
      gather_ms: milliseconds(gatherMs, 'gatherMs'),
      stop_on: stopOn,
      time_zone: timeZone,
      require_mention: requireMention,
    }
    this.#service = {
      manifest: () => this.#manifest(),
      turn: (body, onClosed, envelope) => this.#turn(body, onClosed, envelope),
      report: (error) => this.#report(error, undefined),
    }
    this.#mounted = new Endpoint(this.#service, this.#secret)
    this.listener = this.#mounted.listener
    this.fetch = this.#mounted.fetch
  }

  /** Handles these whole texts, ignoring case, accents and surrounding punctuation. */
  onText(texts: string | readonly string[], handler: Handler<S>): this {
    const all = [texts].flat()
    if (all.length === 0 || all.some((text) => text.trim() === '')) {
      throw new TypeError('a text route is empty: pass at least one text, and no blank ones')
    }
    const wanted = new Set(all.map(normalize))
    this.#addExact(all)
    return this.#when((ctx) => wanted.has(normalize(ctx.text)), handler)
  }

  /** Handles a command such as `/order tea`. `ctx.args` is the text after the command. */
  onCommand(name: string, handler: Handler<S>): this {
    if (!/^\/?[^\s@/]+$/.test(name)) {
      throw new TypeError(`invalid command "${name}": use one word, such as "start"`)
    }
    const wanted = name.replace('/', '').toLowerCase()
    this.#addExact([`/${wanted}`])
    return this.#when((ctx) => parseCommand(ctx.text)?.name === wanted, handler)
  }

  /** Handles a text that contains a match of the pattern. */
  onRegex(pattern: RegExp, handler: (ctx: Context<S>, match: RegExpExecArray) => Handled): this {
    this.#routes.push((ctx) => {
      // With the flag `g` or `y`, a pattern remembers its position in the previous text.
      pattern.lastIndex = 0
      const match = pattern.exec(ctx.text)
      return match !== null && (() => handler(ctx, match))
    })
    return this
  }

  /** Handles a turn in which a message has this kind of content. */
  onKind(kind: MessageKind, handler: Handler<S>): this {
    if (!MESSAGE_KINDS.includes(kind)) {
      throw new TypeError(`unknown message kind "${kind}": use ${MESSAGE_KINDS.join(', ')}`)
    }
    return this.#when((ctx) => ctx.messages.some((message) => kindOf(message) === kind), handler)
  }

  /** Handles a tap on the button or list row with this id. */
  onButton(id: string, handler: Handler<S>): this {
    return this.#when((ctx) => ctx.message.choice?.id === id, handler)
  }

  /** Handles the messages that no other route matches. */
  onMessage(handler: Handler<S>): this
  /** Handles a message for which `when` returns `true`. */
  onMessage(when: (message: Message, ctx: Context<S>) => boolean, handler: Handler<S>): this
  onMessage(first: unknown, handler?: Handler<S>): this {
    if (handler !== undefined) {
      const when = first as (message: Message, ctx: Context<S>) => boolean
      return this.#when((ctx) => when(ctx.message, ctx), handler)
    }
    if (this.#fallback !== undefined) {
      throw new TypeError('onMessage already has a handler: remove one, or give it a condition')
    }
    this.#fallback = first as Handler<S>
    return this
  }

  /** Handles the messages of a chat that was handed to a person. No other route receives them. */
  onHandoff(handler: Handler<S>): this {
    if (this.#withPerson !== undefined) {
      throw new TypeError('onHandoff already has a handler: remove one')
    }
    this.#withPerson = handler
    return this
  }

  /** Registers a conversation. Its name is stored with each chat that is in it, so keep the name. */
  conversation<I = void>(
    name: string,
    run: (c: Conversation<S, I>) => Handled,
    options: ConversationOptions = {},
  ): ConversationRef<I> {
    const { cancelOn, timeoutMs, timeoutMessage, busyMessage, cleanup, ...unknown } = options
    rejectUnknown(unknown, 'conversation')
    if (name === '' || this.#conversations.has(name)) {
      throw new TypeError(`the conversation name "${name}" is empty or in use: choose another`)
    }
    const settings = {
      cancel_on: cancelOn,
      timeout_ms: milliseconds(timeoutMs, 'timeoutMs'),
      timeout_message: timeoutMessage,
      busy_message: busyMessage,
    }
    if (cleanup === undefined && (cancelOn || timeoutMs)) this.#warnings.checkCleanup(name, run)
    this.#conversations.set(name, { run, settings, cleanup: cleanup === true })
    this.#cachedManifest = undefined
    return { name }
  }

  /** Starts an HTTP server. Without a secret, it listens only on a loopback address. */
  async listen(options: ListenOptions = {}): Promise<Server> {
    const secret = options.secret === undefined ? this.#secret : new Secret(options.secret)
    const host = options.host ?? configuredAddress().host
    const port = options.port ?? configuredAddress().port
    return await new Endpoint(this.#service, secret).listen(host, port)
  }

  /**
   * Serves the bot until SIGTERM or SIGINT, and resolves when the running turns have finished. A
   * second signal ends the process at once.
   */
  async run(options: ListenOptions = {}): Promise<void> {
    const server = await this.listen(options)
    await new Promise<void>((resolve) => {
      const stop = (): void => {
        process.off('SIGTERM', stop).off('SIGINT', stop)
        resolve()
      }
      process.on('SIGTERM', stop).on('SIGINT', stop)
      console.error(`botmesh: the handler is listening on ${server.url}`)
    })
    await server.close()
  }

  /**
   * Makes `listener` and `fetch` respond to new turns with 503, and waits for their running turns.
   * Call it before you stop a server in which the bot is mounted.
   */
  drain(): Promise<void> {
    return this.#mounted.drain()
  }

  #when(matches: (ctx: Context<S>) => boolean, handler: Handler<S>): this {
    this.#routes.push((ctx) => matches(ctx) && (() => handler(ctx)))
    return this
  }

  #addExact(texts: readonly string[]): void {
    const taken = new Set(this.#exactTexts.map(normalize))
    const duplicate = texts.find((text) => taken.has(normalize(text)))
    if (duplicate !== undefined) {
      throw new TypeError(`"${duplicate}" already has a route: remove one of them`)
    }
    this.#exactTexts.push(...texts)
    this.#cachedManifest = undefined
  }

  #manifest(): { revision: string; body: string } {
    if (this.#cachedManifest === undefined) {
      const conversations = [...this.#conversations].map(([name, { settings }]) => [name, settings])
      const options = {
        ...this.#settings,
        not_gathered: this.#exactTexts,
        conversations: Object.fromEntries(conversations),
      }
      const revision = createHash('sha256').update(JSON.stringify(options)).digest('hex').slice(
        0,
        16,
      )
      this.#cachedManifest = {
        revision,
        body: JSON.stringify({ botmesh: 1, revision, ...options }),
      }
    }
    return this.#cachedManifest
  }

  async #turn(
    body: Uint8Array,
    onClosed: (listener: () => void) => void,
    envelope: Envelope,
  ): Promise<Reply> {
    const parsed = parse(body)
    const fault = requestFault(parsed)
    if (fault !== undefined) return errorReply(400, `invalid turn request: ${fault}`)
    const request = { ...parsed as TurnRequest, ...envelope }
    const report = (error: unknown): void => this.#report(error, request.chat)
    const name = request.conversation?.name
    if (name !== undefined && !this.#conversations.has(name)) {
      const message = `unknown conversation "${name}": keep it registered while chats are in it`
      report(new Error(message))
      return { status: 500, body: stringify({ error: { code: 'unknown_conversation', message } }) }
    }
    const turn = new Turn(request, report)
    turn.outages = this.#outages
    onClosed(() => turn.lose('the node closed the connection: it stopped, or the turn timed out'))
    try {
      const result = await this.#handle({
        turn,
        request,
        conversations: this.#conversations,
        recorder: new Recorder(turn, this.#failures, this.#warnings),
        warnings: this.#warnings,
        hasHandoff: this.#withPerson !== undefined,
      })
      return { status: 200, body: stringify(result) }
    } catch (error) {
      // The node logs an outage, and limits the rate of those lines.
      const outage = this.#outages.find(error)
      if (outage !== undefined) return outageReply(outage)
      report(error)
      return failureReply(error)
    }
  }

  async #handle(exchange: Exchange): Promise<object> {
    const { turn, request: { conversation, state, with_person: isWithPerson } } = exchange
    if (!isObject(state ?? {})) {
      throw new NoRetryError("the chat's state is not a JSON object: another handler stored it")
    }
    const before = JSON.stringify(state ?? {})
    const registered = conversation && this.#conversations.get(conversation.name)
    const ctx = registered
      ? new Conversation<S, never>(exchange, conversation, registered.cleanup)
      : new Context<S>(exchange)
    const said = await turn.run(() => {
      if (registered) return converse(exchange, () => registered.run(ctx as Conversation<S, never>))
      return this.#reply(isWithPerson ? this.#withPerson?.(ctx) : this.#route(ctx))
    })
    if (turn.ending === 'suspended') return { wait: turn.wait }
    const after = toJson(ctx.state, 'the state')
    if (!isObject(after)) throw new NoRetryError('the state must be an object: to clear it, use {}')
    return {
      say: said === undefined || said === null ? undefined : [encodeContent(said as Content)],
      state: JSON.stringify(after) === before ? undefined : after,
      enter: exchange.enter,
      replayed: turn.transcript.replayed,
    }
  }

  #route(ctx: Context<S>): Handled {
    for (const route of this.#routes) {
      const handle = route(ctx)
      if (handle) return handle()
    }
    return this.#fallback?.(ctx)
  }

  /** Warns about `ctx => ctx.once(..)`, which sends the call's result to the user. */
  async #reply(handled: Handled): Promise<Content | void> {
    const said = await handled
    if (handled instanceof Call && handled.recordedAs !== undefined && (said ?? null) !== null) {
      this.#warnings.warn(
        `a handler returns the call "${handled.recordedAs}", so the user receives its result: ` +
          'await the call, and return the result only if it is the reply',
      )
    }
    return said
  }

  #report(error: unknown, chat: string | undefined): void {
    // A failing or rejecting `onError` must not change the response.
    new Promise((resolve) => resolve(this.#onError(error, chat))).catch((failure: unknown) => {
      printError(error, chat)
      console.error('botmesh: onError failed:', failure)
    })
  }
}

async function converse(exchange: Exchange, run: () => Handled): Promise<Content | void> {
  try {
    return await run()
  } catch (error) {
    // A retry would replay the same outcome.
    if (!(error instanceof NoAnswerError || error instanceof ConversationEndedError)) throw error
    if (error instanceof ConversationEndedError) delete exchange.enter
    exchange.turn.excuseQuestions()
  }
}

function printError(error: unknown, chat: string | undefined): void {
  // A node's log identifies the chat by the same hash.
  const hash = chat && createHash('sha256').update(String(chat)).digest('hex').slice(0, 8)
  console.error('botmesh: %s failed:', hash ? `a turn of #${hash}` : 'a request', error)
}

/** Catches a misspelled option in a program that is not type-checked. */
function rejectUnknown(options: object, of: string): void {
  const [name] = Object.keys(options)
  if (name !== undefined) throw new TypeError(`unknown ${of} option "${name}": check its spelling`)
}

function configuredAddress(): { host: string; port: number } {
  const { BOTMESH_HANDLER_LISTEN: listen, PORT: port } = process.env
  const [, host, digits] = /^\[?(.+?)\]?:(\d+)$/.exec(listen || `127.0.0.1:${port || 3000}`) ?? []
  if (host !== undefined && Number(digits) <= 65_535) return { host, port: Number(digits) }
  throw new TypeError(
    listen
      ? `invalid BOTMESH_HANDLER_LISTEN "${listen}": use HOST:PORT, such as 127.0.0.1:3000`
      : `invalid PORT "${port}": use a number up to 65535`,
  )
}
