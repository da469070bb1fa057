"""The exceptions that the client raises."""

from __future__ import annotations


class BotmeshError(Exception):
    """The base class of this package's exceptions."""


class LeaseLostError(BotmeshError):
    """The lease on a turn, leadership or lock has ended, so another process may now hold it.

    `reason` is `expired` (no renewal was confirmed in time), `superseded` (the cluster ended the
    lease), `stopped` (the client was stopped) or `released` (it was used after `release()`).
    """

    def __init__(self, key: str, fence: int | None, reason: str) -> None:
        self.key, self.fence, self.reason = key, fence, reason
        under = "while waiting" if fence is None else f"with fencing token {fence}"
        what = f"({reason}): stop the work that it protects and acquire it again"
        if reason == "stopped":
            what = "because this client was stopped"
        super().__init__(f"lost the lease on {key!r} {under} {what}")


class CoordinationUnavailableError(BotmeshError):
    """The wait timed out (`timeout`), or no node could complete the request (`unavailable`).

    The message includes the last cause that the cluster reported.
    """

    def __init__(self, key: str, reason: str, why: str) -> None:
        self.key, self.reason = key, reason
        super().__init__(f"{key!r}: {why}")


class RefusedError(BotmeshError):
    """The cluster rejected the request. `code` is the HTTP API's error code."""

    def __init__(self, key: str, status: int, code: str, message: str) -> None:
        self.key, self.status, self.code = key, status, code
        super().__init__(f"the request for {key!r} was rejected ({code}): {message}")


class RevisionMismatchError(RefusedError):
    """Another writer changed the checkpoint after it was loaded. Reload it and retry."""
