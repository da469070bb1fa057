/**
 * What a bot of the Redis edition calls on its coordinator. This file only has to compile: the
 * client can then stand in its place.
 */

import { Mesh } from '../src/index.js'

interface Right {
  readonly fence: number
  readonly signal: AbortSignal
  release(): Promise<void>
}

interface Place {
  readonly key: string
  readonly seq: number
  cancel(): Promise<void>
}

interface ChatTurn extends Right {
  readonly key: string
  readonly previousHolder: string | null
  assertHeld(): void
}

interface Leadership extends Right {
  readonly name: string
}

interface Events {
  'lease-lost': {
    key: string
    holder: string
    fence: number
    reason: 'expired' | 'superseded' | 'coordinator-down' | 'stopped'
  }
  leader: { name: string; fence: number }
  follower: { name: string }
}

interface Coordinator {
  readonly replicaId: string
  start(): Promise<void>
  stop(): Promise<void>
  reserve(key: string): Promise<Place>
  acquireTurn(
    place: Place,
    options?: { signal?: AbortSignal; maxWaitMs?: number },
  ): Promise<ChatTurn>
  lead(name: string, options?: { signal?: AbortSignal }): Promise<Leadership>
  tryLead(name: string): Promise<Leadership | null>
  on<E extends keyof Events>(event: E, listener: (told: Events[E]) => void): () => void
}

export const coordinator: Coordinator = new Mesh({ nodes: 'n1:9101', secret: 's', prefix: 'bot' })
