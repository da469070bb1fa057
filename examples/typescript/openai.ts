/** A small client for the streaming chat completions API of OpenAI and of compatible servers. */

import { NoRetryError, RetryAfterError } from 'botmesh-client'

const LINE_CHARS_MAX = 1 << 20
const CUT_OFF = '\n\n*(This answer was cut off.)*'

/** The model's request to call a tool. */
export interface ToolCall {
  /** The id differs on every run of the model, so it is not an idempotency key. */
  id: string
  name: string
  /** The arguments, as JSON. */
  arguments: string
}

interface Chunk {
  error?: unknown
  choices?: {
    finish_reason?: string | null
    delta?: {
      content?: string | null
      tool_calls?: { index?: number; id?: string; function?: Partial<ToolCall> }[] | null
    }
  }[]
}

/** Returns the two messages that describe a call and its result to the model. */
export function toolMessages({ id, ...called }: ToolCall, result: string): [object, object] {
  return [
    { role: 'assistant', content: '', tool_calls: [{ id, type: 'function', function: called }] },
    { role: 'tool', tool_call_id: id, content: result },
  ]
}

export class Model {
  /** `url` is a base URL such as `http://127.0.0.1:8080/v1`. */
  constructor(
    private readonly url: string,
    private readonly name: string,
    private readonly key: string,
  ) {}

  /** Yields the text of a completion. If it ends without an error, `calls` receives its tool calls. */
  async *chat(request: object, signal: AbortSignal, calls: ToolCall[] = []): AsyncIterable<string> {
    const response = await fetch(`${this.url.replace(/\/$/, '')}/chat/completions`, {
      method: 'POST',
      headers: { authorization: `Bearer ${this.key}`, 'content-type': 'application/json' },
      body: JSON.stringify({ ...request, model: this.name, stream: true }),
      signal,
    })
    if (!response.ok) throw await rejection(response)

    // Tool calls arrive in pieces. Their indexes do not always start at 0.
    const pieces = new Map<number, ToolCall>()
    let finish: string | null | undefined
    let hasText = false
    for await (const data of events(response)) {
      if (data === '[DONE]') {
        // Some servers send no finish reason after a tool call.
        if (pieces.size > 0) finish = 'tool_calls'
        break
      }
      const { error, choices } = JSON.parse(data) as Chunk
      if (error) throw new Error(`the model failed: ${JSON.stringify(error)}`)
      const delta = choices?.[0]?.delta
      for (const { index = 0, id, function: part } of delta?.tool_calls ?? []) {
        // Some servers repeat the id and the name in every piece, and some send no id.
        const call = pieces.get(index) ?? { id: id || 'call', name: '', arguments: '' }
        call.name ||= part?.name ?? ''
        call.arguments += part?.arguments ?? ''
        pieces.set(index, call)
      }
      hasText ||= Boolean(delta?.content?.trim())
      // Reasoning and tool calls yield an empty piece, which counts as progress.
      yield delta?.content ?? ''
      finish = choices?.[0]?.finish_reason
      if (finish) break
    }

    if (finish === 'length' || finish === 'content_filter') {
      // A retry would probably end in the same way, so mark the answer instead.
      yield CUT_OFF
    } else if (finish !== 'stop' && finish !== 'eos' && finish !== 'tool_calls') {
      throw new Error(`the model's answer ended ${finish ? `with "${finish}"` : 'unfinished'}`)
    } else if (!hasText && pieces.size === 0) {
      throw new Error("the model's answer is empty")
    } else {
      // Some servers report a truncated call as complete, so its arguments must parse.
      for (const call of pieces.values()) JSON.parse(call.arguments)
      calls.push(...pieces.values())
    }
  }
}

async function rejection(response: Response): Promise<Error> {
  const { status, headers } = response
  const why = `the model responded with ${status}: ${(await response.text()).slice(0, 300)}`
  if (status < 500 && status !== 408 && status !== 429) return new NoRetryError(why)
  const seconds = headers.get('retry-after') ?? ''
  return /^\d{1,6}$/.test(seconds)
    ? new RetryAfterError(Number(seconds) * 1000, why)
    : new Error(why)
}

/** Yields the `data` lines of an event stream. A read can end anywhere, even inside a character. */
async function* events(response: Response): AsyncIterable<string> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader()
  try {
    for (let rest = ''; rest.length <= LINE_CHARS_MAX;) {
      const text = (await reader?.read())?.value
      if (text === undefined) return
      const lines = (rest + text).split('\n')
      rest = lines.pop() ?? ''
      for (const line of lines) {
        if (line.startsWith('data:')) yield line.slice('data:'.length).trim()
      }
    }
    throw new Error('the model sent a line of more than a million characters')
  } finally {
    // It fails if the stream has already failed.
    await reader?.cancel().catch(() => undefined)
  }
}
