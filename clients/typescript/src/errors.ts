/** The errors that the client throws. */

/** The base class of this package's errors. */
export class BotmeshError extends Error {
  override name = 'BotmeshError'
}

/**
 * Why a lease ended: it was not renewed in time (`expired`), the cluster ended it (`superseded`), or
 * the client was stopped (`stopped`).
 */
export type LossReason = 'expired' | 'superseded' | 'stopped'

/** The lease on a turn, leadership or lock has ended, so another process may now hold it. */
export class LeaseLostError extends BotmeshError {
  override name = 'LeaseLostError'
  constructor(
    readonly key: string,
    readonly fence: number | undefined,
    readonly reason: LossReason | 'released',
  ) {
    const under = fence === undefined ? 'while waiting' : `with fencing token ${fence}`
    const what = reason === 'stopped'
      ? 'because this client was stopped'
      : `(${reason}): stop the work that it protects and acquire it again`
    super(`lost the lease on "${key}" ${under} ${what}`)
  }
}

/**
 * The wait timed out (`timeout`), or no node could complete the request (`unavailable`). The
 * message includes the last cause that the cluster reported.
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

/** The cluster rejected the request. `code` is the HTTP API's error code. */
export class RefusedError extends BotmeshError {
  override name = 'RefusedError'
  constructor(
    readonly key: string,
    readonly status: number,
    readonly code: string,
    message: string,
  ) {
    super(`the request for "${key}" was rejected (${code}): ${message}`)
  }
}

/** Another writer changed the checkpoint after it was loaded. Reload it and retry. */
export class RevisionMismatchError extends RefusedError {
  override name = 'RevisionMismatchError'
}
