"""What can go wrong, by what the caller can do about it."""

from __future__ import annotations


class BotmeshError(Exception):
    """Every error of this package."""


class LeaseLostError(BotmeshError):
    """The right to act has ended, or may have: another may have it from this moment on.

    `reason` is `expired` (no renewal was confirmed in time), `superseded` (the group ended it) or
    `stopped` (the client was closed).
    """

    def __init__(self, key: str, fence: int | None, reason: str) -> None:
        self.key, self.fence, self.reason = key, fence, reason
        under = "while it was waited for" if fence is None else f"under fence {fence}"
        what = f"({reason}): stop acting for it, and ask for it again"
        if reason == "stopped":
            what = "because this client was stopped"
        super().__init__(f"{key!r} was lost {under} {what}")


class CoordinationUnavailableError(BotmeshError):
    """It was not granted in time (`timeout`), or no node could do it (`unavailable`).

    The message says what stood in the way, as the group told it last.
    """

    def __init__(self, key: str, reason: str, why: str) -> None:
        self.key, self.reason = key, reason
        super().__init__(f"{key!r}: {why}")


class RefusedError(BotmeshError):
    """The group refused the request as it is; `code` is the API's name for the cause."""

    def __init__(self, key: str, status: int, code: str, message: str) -> None:
        self.key, self.status, self.code = key, status, code
        super().__init__(f"{key!r} was refused ({code}): {message}")


class RevisionMismatchError(RefusedError):
    """Somebody else has written this checkpoint since it was read: load it and decide again."""
