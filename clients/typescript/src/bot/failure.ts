/** Records the error of a call, and rebuilds it in a replay. */

import { Buffer } from 'node:buffer'
import { isDeepStrictEqual } from 'node:util'

import { never } from './call.js'
import {
  asOperationError,
  describe,
  MismatchError,
  NoRetryError,
  OperationError,
  RetryAfterError,
} from './errors.js'
import { stringify, toJson } from './json.js'
import type { Link } from './link.js'

/** The node accepts 4 KiB. The rest is for punctuation and class names. */
const FIELD_BYTES_MAX = 3000
const MESSAGE_CHARS_MAX = 400
const CAUSES_MAX = 2

/** A subclass of `Error`. A replay restores its own fields without calling its constructor. */
export type ErrorClass = abstract new (...args: never[]) => Error

const BUILT_IN: readonly ErrorClass[] = [
  Error,
  AggregateError,
  DOMException,
  EvalError,
  RangeError,
  ReferenceError,
  SyntaxError,
  TypeError,
  URIError,
  NoRetryError,
  OperationError,
  RetryAfterError,
]

/** The stored form of a thrown value. Open conversations contain it, so only add to it. */
interface Data {
  /** The names of the error's class and of its base classes. */
  classes?: string[]
  fields?: [key: string, value: unknown, isEnumerable: boolean][]
  cause?: Data
  /** The declared class as which the first run has thrown the error. */
  declared?: string
  /** A thrown value that is not an `Error`. */
  thrown?: unknown
}

/** The node's response for a call that has failed in an earlier run. */
export class RecordedFailure extends OperationError {
  constructor(message: string, readonly data: Data, isRetryable: boolean) {
    super('once_begin', 'failed', message, undefined, isRetryable)
  }
}

/** The error classes that the author has declared. */
export class Failures {
  readonly #declared: readonly ErrorClass[]

  constructor(errors: readonly ErrorClass[] = [], readonly definite: readonly ErrorClass[] = []) {
    this.#declared = [...errors, ...definite]
    for (const one of this.#declared) {
      if (one !== Error && !(one?.prototype instanceof Error)) {
        throw new TypeError(`cannot declare ${describe(one)} as an error: pass a subclass of Error`)
      }
      if (this.#declared.some((other) => other !== one && other?.name === one.name)) {
        throw new TypeError(`two declared error classes have the name "${one.name}": rename one`)
      }
    }
  }

  with(errors: readonly ErrorClass[] = [], definite: readonly ErrorClass[] = []): Failures {
    if (errors.length + definite.length === 0) return this
    return new Failures([...this.#declared, ...errors], [...this.definite, ...definite])
  }

  /** Returns the classes for a stream, whose errors are never definite. */
  forStream(errors: readonly ErrorClass[] = []): Failures {
    return new Failures([...this.#declared, ...errors])
  }

  /** Returns the fields for `once_end`, and the error to throw in this run. */
  record(error: unknown): { fields: object; thrown: unknown } {
    const isDefinite = this.definite.some((one) => error instanceof one)
    const isDeclared = this.#declared.some((one) => error instanceof one)
    const encoder = new Encoder(this.#declared)
    const data = encoder.encode(error, 0)
    // A declared error lacks the same fields in every run.
    const thrown = isDeclared ? this.#decode(data) : error
    if (isDeclared) {
      define(thrown as Error, 'stack', (error as Error).stack, false)
      data.declared = (thrown as Error).constructor.name
    }
    return {
      fields: {
        error_data: data,
        exact: isDeclared || encoder.isExact,
        effect: isDefinite ? 'nothing' : 'unknown',
      },
      thrown: asOperationError(thrown, !isDefinite),
    }
  }

  /** Throws a recorded failure as its class. Fails the turn if the code no longer declares that. */
  rethrow(failure: unknown, call: string, turn: Link): Promise<never> {
    if (!(failure instanceof RecordedFailure)) throw failure
    const { declared } = failure.data
    const isKnown = [...this.#declared, ...BUILT_IN].some(({ name }) => name === declared)
    if (declared !== undefined && !isKnown) {
      const why = `the call "${call}" failed with a ${declared}: declare that class again`
      turn.fail(why, MismatchError)
      return never()
    }
    const error = this.#decode(failure.data)
    throw error === undefined ? failure : asOperationError(error, failure.isRetryable)
  }

  #decode({ classes, fields, cause, thrown }: Data): unknown {
    if (!Array.isArray(classes) || !Array.isArray(fields)) return thrown
    const known = [...this.#declared, ...BUILT_IN]
    const [type = Error] = classes.flatMap((name) => known.filter((one) => one.name === name))
    const error: Error = Object.setPrototypeOf(new Error(), type.prototype)
    for (const field of fields) define(error, ...field)
    if (cause !== undefined) define(error, 'cause', this.#decode(cause), false)
    define(error, 'stack', `${describe(error)}\n    at an earlier run of a recorded call`, false)
    return error
  }
}

function define(error: Error, key: string, value: unknown, enumerable: boolean): void {
  Object.defineProperty(error, key, { value, enumerable, writable: true, configurable: true })
}

/** Copies the parts of an error that JSON preserves and that fit into a record. */
class Encoder {
  isExact = true
  #bytes = 0

  constructor(private readonly declared: readonly ErrorClass[]) {}

  encode(error: unknown, depth: number): Data {
    if (!(error instanceof Error)) return { thrown: this.#copy('', () => error) }
    const classes = []
    for (let one = error; (one = Object.getPrototypeOf(one)) instanceof Error;) {
      classes.push(one.constructor.name)
    }
    const isKnown = BUILT_IN.includes(error.constructor as ErrorClass) ||
      this.declared.some((one) => error instanceof one)
    this.isExact &&= isKnown
    const hasCause = error.cause instanceof Error && depth < CAUSES_MAX
    const fields: NonNullable<Data['fields']> = []
    const keys = new Set(['name', 'code', 'message', ...Object.getOwnPropertyNames(error)])
    // Objects come last, so that a large one does not displace a status code.
    const isNested = (key: string): boolean =>
      Object.getOwnPropertyDescriptor(error, key)?.value instanceof Object
    for (const key of [...keys].sort((a, b) => Number(isNested(a)) - Number(isNested(b)))) {
      // The errors of HTTP clients contain whole requests, with their credentials.
      if (key === 'stack' || (key === 'cause' && hasCause) || (isNested(key) && !isKnown)) continue
      let value = this.#copy(key, () => Reflect.get(error, key))
      if (key === 'message') {
        value ??= this.#copy(key, () => error.message.slice(0, MESSAGE_CHARS_MAX))
      }
      const isEnumerable = Object.prototype.propertyIsEnumerable.call(error, key)
      if (value !== undefined) fields.push([key, value, isEnumerable])
    }
    return { classes, fields, ...(hasCause && { cause: this.encode(error.cause, depth + 1) }) }
  }

  #copy(key: string, read: () => unknown): unknown {
    try {
      const value = read()
      if (value === undefined) return undefined
      const copy = toJson(value, key, true)
      const bytes = this.#bytes + Buffer.byteLength(stringify([key, copy, false]))
      if (bytes <= FIELD_BYTES_MAX) {
        this.#bytes = bytes
        this.isExact &&= isDeepStrictEqual(copy, value)
        return copy
      }
    } catch {
      // The field is omitted, like one that is too large.
    }
    this.isExact = false
    return undefined
  }
}
