/** A simulated user of a node's chat page. */

import { randomUUID } from 'node:crypto'

import type { Contact, Location, MediaKind } from '../bot/content.js'
import { chatKey } from '../keys.js'
import type { LocalNode } from './node.js'

/** A reply as the chat page receives it. */
export interface Reply {
  readonly number: number
  /** The text without formatting. */
  readonly text: string
  readonly markdown?: string
  readonly buttons?: readonly { id?: string; title: string; url?: string }[]
  readonly list?: { sections: readonly { rows: readonly { id: string; title: string }[] }[] }
  readonly media?: { kind: MediaKind; url: string; name?: string }
  readonly location?: Location
  readonly contact?: Contact
  readonly tag?: string
  readonly change?: 'replace' | 'delete'
}

/** A message in the webhook's format. */
export interface UserMessage {
  text?: string
  lang?: string
  /** The sender, if the chat is a group chat. */
  participant?: string
  mentions_bot?: boolean
  /** The bot's name as `text` spells it, such as `@shop`. */
  bot_name?: string
  choice?: { id: string; title?: string }
  media?: { kind: MediaKind; name?: string } & ({ url: string } | { id: string })
  location?: Location
  contact?: Contact
}

/** A user who has a private chat with the bot. A method that sends waits for the node's commit. */
export class User {
  /** The chat key, as a handler sees it. */
  readonly chat: string
  /** The replies that `hears` and `hearsAny` have returned so far. */
  readonly replies: Reply[] = []

  constructor(private readonly node: LocalNode, private readonly name: string) {
    this.chat = chatKey('webchat', name)
  }

  /** Sends a text. */
  says(text: string): Promise<void> {
    return this.sends({ text })
  }

  /** Sends any message, such as a location. */
  sends(message: UserMessage): Promise<void> {
    return this.#post('/webchat/messages', { id: randomUUID(), chat: this.name, ...message })
  }

  /** Sends a file. */
  async uploads(bytes: Uint8Array, name: string, kind: MediaKind = 'document'): Promise<void> {
    const path = `/webchat/files?chat=${encodeURIComponent(this.name)}`
    const response = await this.node.request(path, { method: 'POST', body: new Uint8Array(bytes) })
    const { id } = await response.json() as { id: string }
    await this.sends({ media: { kind, id, name } })
  }

  /** Taps a button or list row of a reply, by default of the last one that the user received. */
  async taps(title: string, reply = this.replies.at(-1)): Promise<void> {
    const rows = reply?.list?.sections.flatMap(({ rows }) => rows) ?? []
    const choices = [...reply?.buttons ?? [], ...rows]
    const id = choices.find((choice) => choice.title === title)?.id
    if (id === undefined) {
      const titles = JSON.stringify(choices.map(({ title }) => title))
      throw new Error(`the reply has no button "${title}", only ${titles}`)
    }
    await this.sends({ choice: { id, title } })
  }

  /** Presses the stop button. */
  pressesStop(): Promise<void> {
    return this.#post('/webchat/stop', { id: randomUUID(), chat: this.name })
  }

  /** Sends a signal to the user's conversation, as another system would. */
  signal(
    name: string,
    value: unknown = null,
    options: { conversation?: string } = {},
  ): Promise<void> {
    return this.#post(`/signals/${encodeURIComponent(name)}`, {
      chat: this.chat,
      value,
      ...options,
    }, {
      authorization: `Bearer ${this.node.signalToken}`,
      'idempotency-key': randomUUID(),
    })
  }

  /** Waits for the next reply, and throws unless its text equals or matches `expected`. */
  async hears(expected: string | RegExp): Promise<Reply> {
    const wanted = typeof expected === 'string' ? JSON.stringify(expected) : String(expected)
    const reply = await this.#nextReply(wanted)
    if (typeof expected === 'string' ? reply.text === expected : reply.text.search(expected) >= 0) {
      return reply
    }
    throw new Error(`${this.name} expected ${wanted}, but received ${JSON.stringify(reply.text)}`)
  }

  /** Waits for the next reply. */
  hearsAny(): Promise<Reply> {
    return this.#nextReply('a reply')
  }

  /** Waits until the preview of a streamed answer starts with this text. */
  async seesPreview(prefix: string): Promise<void> {
    let shown = ''
    for await (const preview of this.node.events(`${this.#query()}&live=1`, 'preview')) {
      const { text = '', append } = preview as { text?: string; append?: boolean }
      shown = append ? shown + text : text
      if (shown.startsWith(prefix)) return
    }
    throw this.#timedOut(`a preview that starts with "${prefix}" (the last was "${shown}")`)
  }

  /** Returns the contents of a file that the bot has uploaded with a reply. */
  async downloads(reply: Reply): Promise<Uint8Array> {
    if (!reply.media?.url.startsWith('files/')) throw new Error('the reply has no uploaded file')
    const response = await this.node.request(`/webhooks/webchat/${reply.media.url}`)
    return new Uint8Array(await response.arrayBuffer())
  }

  async #post(path: string, body: object, headers: Record<string, string> = {}): Promise<void> {
    const response = await this.node.request(path, {
      method: 'POST',
      headers: { 'content-type': 'application/json', ...headers },
      body: JSON.stringify(body),
    })
    await response.arrayBuffer()
  }

  #query(): string {
    return `chat=${encodeURIComponent(this.name)}&after=${this.replies.at(-1)?.number ?? 0}`
  }

  async #nextReply(expected: string): Promise<Reply> {
    for await (const reply of this.node.events(this.#query(), 'reply')) {
      this.replies.push(reply as Reply)
      return reply as Reply
    }
    throw this.#timedOut(expected)
  }

  #timedOut(expected: string): Error {
    return this.node.error(`${this.name} waited ${this.node.timeoutMs} ms for ${expected}`)
  }
}
