/** Chat keys in the canonical form that the cluster accepts. */

/** Builds a chat key, escaping colons and other special characters in its parts. */
export function chatKey(channel: string, chat: string, participant?: string): string {
  const parts = participant === undefined ? [channel, chat] : [channel, chat, participant]
  return parts.map(escapePart).join(':')
}

/** `telegram:42` as it is; what is spelled otherwise, `demo:José`, as the group spells it. */
export function canonical(key: string): string {
  return key
    .split(':')
    .map((part) => (isCanonical(part) ? part : escapePart(part)))
    .join(':')
}

function isCanonical(part: string): boolean {
  try {
    return escapePart(decodeURIComponent(part)) === part
  } catch {
    return false
  }
}

/** Escapes what is not printed ASCII, what separates the parts and what escapes. */
function escapePart(text: string): string {
  return text.replace(
    /[^ -~]+|[:%]/gu,
    (found) => Array.from(new TextEncoder().encode(found), (byte) => `%${hex(byte)}`).join(''),
  )
}

function hex(byte: number): string {
  return byte.toString(16).toUpperCase().padStart(2, '0')
}
