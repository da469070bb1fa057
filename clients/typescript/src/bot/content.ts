/** What a bot sends and receives, in the JSON form of the handler protocol. */

import { Buffer } from 'node:buffer'

export type MediaKind = 'photo' | 'video' | 'audio' | 'voice' | 'document' | 'sticker'

/** A reply button or a link. A string is both the title and the id. */
export type Button = string | {
  id?: string
  title: string
  /** Only the first tap on this button reaches the bot. */
  singleUse?: boolean
} | { title: string; url: string }

/** A list entry. A string is both the title and the id. */
export type Row = string | { id?: string; title: string; description?: string }

/** A file to send: a URL, its contents, or the id of a file that the platform already has. */
export type Media =
  & { kind: MediaKind; name?: string; mime?: string }
  & ({ url: string } | { bytes: Uint8Array } | { base64: string } | { id: string })

export interface Location {
  latitude: number
  longitude: number
  name?: string
  address?: string
}

export interface Contact {
  name: string
  phone: string
}

/** A message with more than plain text. At least one field is required. */
export interface RichContent {
  /** Plain text, or the caption of `media`. */
  text?: string
  /** Markdown in place of `text`. It is converted to each platform's format. */
  markdown?: string
  buttons?: readonly Button[]
  /** A menu that opens with a button titled `opener`. */
  list?: { opener: string; sections: readonly { title?: string; rows: readonly Row[] }[] }
  media?: Media
  location?: Location
  contact?: Contact
  /** An approved WhatsApp template. */
  template?: { name: string; language: string; parameters?: readonly string[] }
  /** A raw payload for one platform. */
  native?: { platform: string; json: unknown }
  /** The id of the message that this one replies to. */
  quote?: string
  /** A name by which a later message can edit or delete this one. */
  tag?: string
  /** Edits or deletes the chat's most recent message with the same `tag`. */
  change?: 'replace' | 'delete'
}

/** A message to send. A string is plain text. */
export type Content = string | RichContent

/** A file that the user sent. `ctx.download(..)` returns its contents. */
export interface ReceivedFile {
  readonly kind: MediaKind
  readonly id: string
  readonly mime?: string
  readonly size?: number
  readonly name?: string
}

/** A message from the user. */
export interface Message {
  readonly id: string
  /** The text, a file's caption or a tapped button's title. It can be empty. */
  readonly text: string
  /** The provider's name for the message type. Prefer the fields below. */
  readonly kind: string
  /** The user's language as a BCP 47 tag. */
  readonly lang?: string
  /** Whether the message was written in a group chat. */
  readonly in_group?: boolean
  /** Whether the message mentions the bot or replies to it. */
  readonly mentions_bot?: boolean
  readonly file?: ReceivedFile
  readonly location?: Location
  readonly contact?: Contact
  /** The button or list row that the user tapped. */
  readonly choice?: { readonly id: string; readonly title: string }
  /** The provider's raw data. */
  readonly extra?: unknown
}

/** A past message, tool call, tool result or note. */
export interface HistoryEntry {
  readonly role: 'user' | 'assistant' | 'tool' | 'system'
  readonly text: string
  /** The time in milliseconds since the Unix epoch. */
  readonly at_ms: number
  /** Whether the user stopped this answer. */
  readonly stopped?: boolean
  /** Absent for a message. */
  readonly kind?: 'tool_call' | 'tool_result' | 'note'
  readonly id?: string
  readonly data?: unknown
}

/** Returns the content as the protocol expects it. The node validates it. */
export function encodeContent(content: Content): Content {
  const buttons = (content as RichContent | null | undefined)?.buttons
  if (!Array.isArray(buttons)) return encodeMedia(content)
  return encodeMedia({ ...content as RichContent, buttons: buttons.map(encodeButton) })
}

function encodeButton(button: Button): Button {
  if (typeof button !== 'object' || button === null || !('singleUse' in button)) return button
  const { singleUse, ...rest } = button
  return { ...rest, ...(singleUse && { single_use: true }) }
}

function encodeMedia(content: Content): Content {
  // JavaScript callers can pass anything, and the node's error for that is the clearer one.
  const given = (content as RichContent | null | undefined)?.media
  if (typeof content === 'string' || !(given instanceof Object && 'bytes' in given)) return content
  const { bytes, ...media } = given
  return { ...content, media: { ...media, base64: Buffer.from(bytes).toString('base64') } }
}
