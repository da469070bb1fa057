/** The trivial handler of the benchmark. */

import { Bot } from '../src/index.js'

await new Bot().onMessage((ctx) => `echo: ${ctx.text}`).run()
