/** Chat bots on a Botmesh cluster, and a client for its turns, leader election, locks and checkpoints. */

export {
  Bot,
  type BotOptions,
  type ConversationOptions,
  type Handled,
  type Handler,
  type ListenOptions,
} from './bot/bot.js'
export type {
  Button,
  Contact,
  Content,
  HistoryEntry,
  Location,
  Media,
  MediaKind,
  Message,
  ReceivedFile,
  RichContent,
  Row,
} from './bot/content.js'
export type { Context, ConversationRef, Shared } from './bot/context.js'
export type { Choice, Conversation, FileMessage } from './bot/conversation.js'
export {
  ConversationEndedError,
  InvalidAnswerError,
  NoAnswerError,
  NoRetryError,
  OperationError,
  RetryAfterError,
  ServiceDownError,
  TooLongError,
  TurnEndedError,
} from './bot/errors.js'
export type { ErrorClass } from './bot/failure.js'
export type { AsJson } from './bot/json.js'
export { type Asked, type AskOptions, Signal } from './bot/question.js'
export type { OnceOptions } from './bot/recorded.js'
export type { MessageKind } from './bot/routes.js'
export type { NodeRequest, NodeResponse, Server } from './bot/server.js'
export type { CallInfo, Source, Streamed, StreamOptions } from './bot/stream.js'
export * from './errors.js'
export { Checkpoint, Held, Lead } from './held.js'
export { chatKey } from './keys.js'
export { Mesh, type MeshEvents, type MeshOptions, Ticket, Turn, type WaitOptions } from './mesh.js'
