"""The exceptions that the client raises."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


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


class OperationError(BotmeshError):
    """The node rejected an operation of a handler, or the operation failed.

    `code` is the handler protocol's error code, such as `invalid` or `failed`. `field` names the
    invalid field, if there is one. `retry` is false if another attempt would fail in the same way.

    The exception of a failed `once` is an instance of both this class and its original class, whose
    attributes take precedence.
    """

    operation: str = "once"
    code: str = "failed"
    field: str | None = None
    retry: bool = True
    _may_retry: bool = True
    _response: Mapping[str, Any] = {}
    _lost_class: str | None = None

    def __init__(
        self, operation: str, code: str, message: str, field: str | None = None, retry: bool = True
    ) -> None:
        self.operation, self.code, self.field, self.retry = operation, code, field, retry
        self._may_retry = retry
        super().__init__(f"{operation} failed ({code}): {message}")


class TooLongError(OperationError):
    """The conversation has reached a limit on its length. Return, or continue it with `enter`."""


class ConversationEnded(BaseException):
    """A question or wait raises this if the conversation is ending, so that cleanup code runs.

    `reason` is `canceled` or `timed_out`. Calls and replies still work, but every further question
    or wait raises this exception again. `except Exception` does not catch it.
    """

    def __init__(self, reason: str) -> None:
        self.reason = reason
        super().__init__(f"the conversation has ended ({reason})")


class UnstorableResult(BaseException):
    """A recorded call has returned, but its result cannot be stored. The call never runs again.

    `except Exception` does not catch this, because the call has not failed.
    """


class InvalidAnswerError(BotmeshError, ValueError):
    """Raise this from a question's `parse` function to reply with the message and ask again."""


class NoAnswerError(BotmeshError):
    """A question or a wait for a signal ended without a result.

    `reason` is `timed_out` or `exhausted` (the user gave too many invalid answers). If a
    conversation does not catch this error, the conversation ends.
    """

    def __init__(self, reason: str) -> None:
        self.reason = reason
        super().__init__(f"the conversation received no answer ({reason})")


class NoRetry(BotmeshError):
    """Raise this from a handler to dead-letter the message without further attempts."""


class RetryAfter(BotmeshError):
    """Raise this from a handler to delay the next attempt by at least `seconds`."""

    def __init__(self, seconds: float, message: str = "the handler asked for a delay") -> None:
        if not 0 <= seconds < float("inf"):
            raise ValueError(f"invalid retry delay {seconds!r}: use a number of seconds, 0 or more")
        self.seconds = seconds
        super().__init__(message)


class ServiceDown(BotmeshError):
    """Raise this to make the message wait until a service is available, without using attempts.

    The chat's later messages wait behind it. `service` is a constant name, such as `database`.
    If it escapes from the function of a recorded call or stream, the turn ends at once.
    """

    def __init__(self, service: str, cause: object = "no details") -> None:
        self.service = service
        super().__init__(str(cause))
