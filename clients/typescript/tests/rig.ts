/** One real node for the tests of a file, with a bot whose errors and warnings are collected. */

import type { TestContext } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'

import {
  Bot,
  type BotOptions,
  type Conversation,
  type ConversationOptions,
  type Handled,
} from '../src/index.js'
import { TestBot, type User } from '../src/testing/index.js'

const TIMEOUT_MS = 30_000

export type Script = (c: Conversation) => Handled

export class Rig {
  readonly errors: string[] = []
  readonly warnings: string[] = []
  bot = this.newBot()
  node!: TestBot
  #count = 0

  static async start(t: TestContext): Promise<Rig> {
    const [rig, { warn }] = [new Rig(), console]
    console.warn = (text: string) => void rig.warnings.push(text)
    t.after(() => void (console.warn = warn))
    rig.node = await TestBot.start(rig.bot, { timeoutMs: TIMEOUT_MS })
    t.after(() => rig.node.stop())
    return rig
  }

  newBot(options: BotOptions = {}): Bot {
    const onError = (error: unknown): void => void this.errors.push(String(error))
    return new Bot({ failureMessage: 'failed', heldMessage: 'held', onError, ...options })
  }

  /** Adds a route, and sends it a message from a new user. */
  async route(handler: Parameters<Bot['onText']>[1]): Promise<User> {
    const name = `user${this.#count += 1}`
    this.errors.length = 0
    this.bot.onText(name, handler)
    await this.node.user(name).says(name)
    return this.node.user(name)
  }

  /** Adds a conversation, and starts it for a new user. */
  enter(
    script: Script,
    options: ConversationOptions = {},
    name = `c${this.#count}`,
  ): Promise<User> {
    this.warnings.length = 0
    this.bot.conversation(name, script, options)
    return this.route((ctx) => ctx.enter(name))
  }

  /** Deploys a bot that has only these conversations. */
  async deploy(scripts: Record<string, Script>, options: BotOptions = {}): Promise<void> {
    this.bot = this.newBot(options)
    for (const [name, script] of Object.entries(scripts)) this.bot.conversation(name, script)
    await this.node.deploy(this.bot)
  }
}

/** Plays a dialog in which the bot and the user alternate, starting with the bot. */
export async function dialog(user: User, ...lines: string[]): Promise<void> {
  for (const [index, line] of lines.entries()) {
    await (index % 2 ? user.says(line) : user.hears(line))
  }
}

export async function until(condition: () => boolean): Promise<void> {
  for (const deadline = Date.now() + TIMEOUT_MS; !condition(); await sleep(5)) {
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${condition}`)
  }
}
