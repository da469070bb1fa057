/** A client of a Botmesh group: turns, leads, locks and checkpoints. */

export * from './errors.js'
export { Checkpoint, Held, Lead } from './held.js'
export { chatKey } from './keys.js'
export { Mesh, type MeshEvents, type MeshOptions, Ticket, Turn, type WaitOptions } from './mesh.js'
