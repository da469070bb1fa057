/** Answers a conversation's earlier operations from the request. The node has all replay rules. */

import { createHash } from 'node:crypto'

import type { TurnRequest } from './request.js'

export type Fields = Readonly<Record<string, unknown>>

/** Returns a digest of the fields that the response to an operation depends on. */
function tagOf(op: string, fields: Fields): string {
  const { name, about, lane, within_ms: within } = fields
  if (op !== 'ask' && name === undefined) return op
  const parts = op === 'ask' ? fields : [op, name, about, lane, within === undefined]
  return createHash('sha256').update(JSON.stringify(parts)).digest('base64').slice(0, 22)
}

export class Transcript {
  readonly #entries: NonNullable<TurnRequest['transcript']>
  readonly #isCaughtUp: boolean
  #used = 0
  #hasDiffered = false
  #isGrowing: boolean

  constructor(request: TurnRequest) {
    this.#entries = request.transcript ?? []
    this.#isCaughtUp = request.conversation?.caught_up === true
    // A parser's size limit is unknown, and a single result can exceed it.
    this.#isGrowing = Boolean(request.minor && request.conversation) && !request.isBehindParser
  }

  get isReplaying(): boolean {
    return !this.#hasDiffered && this.#used < this.#entries.length
  }

  /** Whether the next question is new, so that the response can carry it. */
  get isCaughtUp(): boolean {
    return this.#isCaughtUp && this.#used === this.#entries.length
  }

  get replayed(): number | undefined {
    return this.#used || undefined
  }

  isNext(op: string, fields: Fields): boolean {
    return this.isReplaying && this.#entries[this.#used]?.[0] === tagOf(op, fields)
  }

  /** Returns the body of the recorded response, or `undefined` if the node has to respond. */
  take(op: string, fields: Fields): unknown {
    if (op === 'typing') return this.isReplaying ? { result: null } : undefined
    if (this.isNext(op, fields)) return this.#entries[this.#used++]?.[1]
    this.#hasDiffered = true
    return undefined
  }

  /** Returns the fields to add to an operation outside a recorded call. */
  progress(op: string, fields: Fields): Fields {
    const hasTag = this.#isGrowing && op !== 'typing'
    return { tag: hasTag ? tagOf(op, fields) : undefined, replayed: this.replayed }
  }

  /** Excludes the following operations from the transcripts of later requests. */
  close(): void {
    this.#isGrowing = false
  }
}
