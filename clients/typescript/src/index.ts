/** A client for a Botmesh cluster: per-chat turns, leader election, locks and checkpoints. */

export * from './errors.js'
export { Checkpoint, Held, Lead } from './held.js'
export { chatKey } from './keys.js'
export { Mesh, type MeshEvents, type MeshOptions, Ticket, Turn, type WaitOptions } from './mesh.js'
