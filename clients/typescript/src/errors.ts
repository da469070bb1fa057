/** What can go wrong, by what the caller can do about it. */

/** Every error of this package. */
export class BotmeshError extends Error {
  override name = 'BotmeshError'
}

/** Why a right to act ended: not renewed in time, ended by the group, or the client was stopped. */
export type LossReason = 'expired' | 'superseded' | 'stopped'

/** The right to act has ended, or may have: another may have it from this moment on. */
export class LeaseLostError extends BotmeshError {
  override name = 'LeaseLostError'
  constructor(
    readonly key: string,
    readonly fence: number | undefined,
    readonly reason: LossReason | 'released',
  ) {
    const under = fence === undefined ? 'while it was waited for' : `under fence ${fence}`
    const what = reason === 'stopped'
      ? 'because this client was stopped'
      : `(${reason}): stop acting for it, and ask for it again`
    super(`"${key}" was lost ${under} ${what}`)
  }
}

/**
 * It was not granted in time (`timeout`), or no node could do it (`unavailable`). The message says
 * what stood in the way, as the group told it last.
 */
export class CoordinationUnavailableError extends BotmeshError {
  override name = 'CoordinationUnavailableError'
  constructor(
    readonly key: string,
    readonly reason: 'timeout' | 'unavailable',
    why: string,
  ) {
    super(`"${key}": ${why}`)
  }
}

/** The group refused the request as it is; `code` is the API's name for the cause. */
export class RefusedError extends BotmeshError {
  override name = 'RefusedError'
  constructor(
    readonly key: string,
    readonly status: number,
    readonly code: string,
    message: string,
  ) {
    super(`"${key}" was refused (${code}): ${message}`)
  }
}

/** Somebody else has written this checkpoint since it was read: load it and decide again. */
export class RevisionMismatchError extends RefusedError {
  override name = 'RevisionMismatchError'
}
