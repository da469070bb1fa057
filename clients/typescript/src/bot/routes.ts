/** How messages are compared with routes. */

import type { MediaKind, Message } from './content.js'

/** The longest text that is normalized. Longer texts must match exactly. */
const WORD_CHARS_MAX = 1024

/** What a message contains. `button` is a tap on a button or a list row. */
export type MessageKind = MediaKind | 'text' | 'location' | 'contact' | 'button'

export const MESSAGE_KINDS: readonly MessageKind[] = [
  'text',
  'button',
  'location',
  'contact',
  'photo',
  'video',
  'audio',
  'voice',
  'document',
  'sticker',
]

export function kindOf(message: Message): MessageKind | undefined {
  if (message.choice !== undefined) return 'button'
  if (message.location !== undefined) return 'location'
  if (message.contact !== undefined) return 'contact'
  return message.file?.kind ?? (message.text === '' ? undefined : 'text')
}

/** Splits `/order@shop_bot tea` into `order` and `tea`. */
export function parseCommand(text: string): { name: string; args: string } | undefined {
  const [command, name] = /^\/([^\s@]+)\S*/.exec(text) ?? []
  if (command === undefined || name === undefined) return undefined
  return { name: name.toLowerCase(), args: text.slice(command.length).trim() }
}

/** Removes case, accents, extra whitespace, and the sentence punctuation around a text. */
export function normalize(text: string): string {
  if (text.length > WORD_CHARS_MAX) return text
  const folded = text.normalize('NFKD').toLowerCase().replace(/[\u0300-\u036f]/g, '')
    .replaceAll('ß', 'ss').replace(/\s+/g, ' ').trim()
  return folded.replace(/^[¡¿"“„«「 ]+|[.,!?؟。"”“»」 ]+$/g, '') || folded
}
