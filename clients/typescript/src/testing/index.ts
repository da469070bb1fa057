/** Tests a bot against a real node, without a platform account. */

import { randomUUID } from 'node:crypto'

import type { Bot } from '../bot/bot.js'
import type { Server } from '../bot/server.js'
import { LocalNode, type NodeOptions } from './node.js'
import { User } from './user.js'

export type { NodeOptions as TestOptions } from './node.js'
export type { Reply, User, UserMessage } from './user.js'

/** One node in a temporary directory, with a bot that runs in this process. */
export class TestBot {
  readonly #users = new Map<string, User>()

  private constructor(private readonly node: LocalNode, private server?: Server) {}

  /**
   * Serves the bot and starts the node. To test a server that is already running, such as an
   * application in which the bot is mounted, pass its URL and secret instead.
   */
  static async start(
    bot: Pick<Bot, 'listen'> | { url: string; secret: string },
    options: NodeOptions = {},
  ): Promise<TestBot> {
    let test
    if ('listen' in bot) {
      const secret = randomUUID()
      const server = await bot.listen({ host: '127.0.0.1', port: 0, secret })
      test = new TestBot(new LocalNode({ url: server.url, secret }, options), server)
    } else {
      test = new TestBot(new LocalNode(bot, options))
    }
    try {
      await test.node.start()
    } catch (error) {
      await test.stop()
      throw error
    }
    return test
  }

  /** The URL of the node's public listener. */
  get url(): string {
    return this.node.url
  }

  /** Returns the user with this name. */
  user(name: string): User {
    const user = this.#users.get(name) ?? new User(this.node, name)
    this.#users.set(name, user)
    return user
  }

  /** Replaces the bot's code after its running turns. Open conversations continue with `bot`. */
  async deploy(bot: Pick<Bot, 'listen'>): Promise<void> {
    if (this.server === undefined) {
      throw new TypeError('cannot deploy to a server that you run: pass a Bot to TestBot.start')
    }
    const { url, secret } = this.node.handler
    await this.server.close()
    this.server = await bot.listen({ host: '127.0.0.1', port: Number(new URL(url).port), secret })
  }

  /** Kills the node with SIGKILL, and starts it again with its data. */
  async restart(): Promise<void> {
    await this.node.kill()
    await this.node.start()
  }

  /** Stops the node and the bot's server, and deletes the node's data. */
  async stop(): Promise<void> {
    await this.node.close()
    await this.server?.close()
  }
}
