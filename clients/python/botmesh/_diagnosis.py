"""Finds out whether an exception reports an outage, and which line of the bot has raised it."""

from __future__ import annotations

import os
import traceback

from ._exceptions import describe, leaves
from .errors import NoRetry, OperationError, RetryAfter, ServiceDown

CAUSES_MAX = 8
SDK = os.path.dirname(__file__) + os.sep
STANDARD_LIBRARY = (os.path.dirname(traceback.__file__) + os.sep, "<frozen")


def outage_of(error: BaseException, types: tuple[type[Exception], ...]) -> ServiceDown | None:
    """Returns the outage that an exception or one of its explicit causes reports."""
    cause: BaseException | None
    for cause in leaves(error):
        for _ in range(CAUSES_MAX):
            # A recorded failure is replayed in every attempt, so a wait would never end.
            if cause is None or isinstance(cause, (NoRetry, RetryAfter, OperationError)):
                break
            if isinstance(cause, ServiceDown):
                return cause
            for declared in types:
                if isinstance(cause, declared):
                    return ServiceDown(declared.__name__, describe(cause))
            cause = cause.__cause__
    return None


def place_of(error: BaseException) -> str | None:
    """Returns the innermost function, file and line, preferring the bot's code to a library's."""
    own = installed = None
    for frame, line in traceback.walk_tb(error.__traceback__):
        path = frame.f_code.co_filename
        if path.startswith(SDK):
            continue
        place = f"{frame.f_code.co_name} ({os.path.basename(path)}:{line})"
        if "site-packages" in path or "dist-packages" in path:
            installed = installed or place
        elif not path.startswith(STANDARD_LIBRARY):
            own = place
    return own or installed
