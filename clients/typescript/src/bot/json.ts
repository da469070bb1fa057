/** Converts stored values to JSON, and rejects those that `JSON.stringify` would silently change. */

import { Buffer } from 'node:buffer'

import { NoRetryError } from './errors.js'

/** The type of a value after it was stored as JSON. A `Date`, for example, becomes a string. */
export type AsJson<T> = unknown extends T ? unknown
  : T extends { toJSON(): infer J } ? J
  : T extends string | number | boolean | null ? T
  : T extends void ? null
  : { [K in keyof T]: AsJson<Exclude<T[K], undefined>> | Extract<T[K], undefined> }

/**
 * Returns a copy of the value as it will be read back. A `Date` is accepted only with `allowDates`,
 * for callers whose result type says that it becomes a string.
 */
export function toJson(value: unknown, what: string, allowDates = false): unknown {
  const paths = new Map<unknown, string>()
  const pathOf = (parent: unknown, key: string): string => {
    const path = paths.get(parent) ?? ''
    return Array.isArray(parent) ? `${path}[${key}]` : path === '' ? key : `${path}.${key}`
  }
  const check = function (this: Record<string, unknown>, key: string, item: unknown): unknown {
    const type = !allowDates && this[key] instanceof Date ? 'Date' : unsupportedType(item)
    if (type !== undefined) {
      throw new TypeError(`${paths.size === 0 ? 'it' : `"${pathOf(this, key)}"`} is a ${type}`)
    }
    if (/\p{Surrogate}/u.test(key)) {
      const isSame = (other: string): boolean =>
        other !== key && stringify(other) === stringify(key)
      if (Object.keys(this).some(isSame)) {
        throw new TypeError(
          `the key "${pathOf(this, key)}" is invalid Unicode and collides with another`,
        )
      }
    }
    if (typeof item === 'object' && item !== null) paths.set(item, pathOf(this, key))
    return item
  }
  try {
    return JSON.parse(stringify(value ?? null, check))
  } catch (error) {
    const why = error instanceof Error ? error.message : String(error)
    const fix = 'use strings, finite numbers, booleans, null, arrays and plain objects'
    throw new NoRetryError(`cannot store ${what} as JSON because ${why}: ${fix}`)
  }
}

/**
 * Like `JSON.stringify`, but replaces unpaired surrogates as `TextEncoder` does. Slicing a string
 * inside an emoji leaves one, and the node accepts only valid Unicode.
 */
export function stringify(
  value: unknown,
  replacer?: (key: string, item: unknown) => unknown,
): string {
  // Only unpaired surrogates are escaped. The first alternative skips escaped backslashes.
  const escapes = /\\\\|\\ud[89a-f][0-9a-f]{2}/g
  return JSON.stringify(value, replacer).replace(escapes, (one) => one.length > 2 ? '\ufffd' : one)
}

/** Sorts the keys of a JSON value's objects as the node does, which compares their UTF-8 bytes. */
export function sortKeys(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(sortKeys)
  if (!isObject(value)) return value
  const keys = Object.keys(value).sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)))
  return Object.fromEntries(keys.map((key) => [key, sortKeys(value[key])]))
}

function unsupportedType(item: unknown): string | undefined {
  if (typeof item === 'number') return Number.isFinite(item) ? undefined : 'non-finite number'
  if (['bigint', 'function', 'symbol'].includes(typeof item)) return typeof item
  if (typeof item !== 'object' || item === null || Array.isArray(item)) return undefined
  // Map, Set, Promise, Uint8Array and other built-in classes have their own tags.
  const tag = Object.prototype.toString.call(item).slice('[object '.length, -1)
  return tag === 'Object' ? undefined : tag
}

/** Returns the JSON value of a body, or `undefined` if the body is not JSON. */
export function parse(body: Uint8Array): unknown {
  try {
    return JSON.parse(new TextDecoder().decode(body))
  } catch {
    return undefined
  }
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value)
}
