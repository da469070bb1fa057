"""Conversions from Python values to the JSON of the handler protocol."""

from __future__ import annotations

import json
import math
import re
from datetime import timedelta
from typing import Any, Union

from .errors import NoRetry

Duration = Union[float, timedelta]
"""A number of seconds, or a `timedelta`."""

_ENCODER = json.JSONEncoder(allow_nan=False, separators=(",", ":"))
_MANY_DIGITS = re.compile(r"[0-9]{19}")
_SURROGATE = re.compile("[\\ud800-\\udfff]")
DEPTH_MAX = 64
STATE_BYTES_MAX = 256 * 1024
VALUE_BYTES_MAX = 64 * 1024


class UnstorableError(NoRetry, TypeError, ValueError):
    """A value would be lost or changed by storing it."""

    def __init__(self, path: str, why: str) -> None:
        super().__init__(f"invalid value at {path}: {why}")


def check(value: Any, path: str, depth: int = 0) -> Any:
    """Returns the value if the node can store it. Otherwise, the error names the invalid field."""
    if depth > DEPTH_MAX:
        raise UnstorableError(path, f"it is nested more than {DEPTH_MAX} levels deep")
    if isinstance(value, dict):
        for key, item in string_keys(value, path).items():
            check(item, f"{path}[{check(key, path)!r}]", depth + 1)
    elif isinstance(value, (list, tuple)):
        for at, item in enumerate(value):
            check(item, f"{path}[{at}]", depth + 1)
    elif isinstance(value, str):
        # JSON joins a pair of surrogates into one character.
        if _SURROGATE.search(value) and _SURROGATE.search(json.loads(json.dumps(value))):
            raise UnstorableError(path, "the string has a lone surrogate; use valid Unicode")
    elif isinstance(value, int):
        if not -(2**63) <= value < 2**64:
            raise UnstorableError(path, "the integer does not fit in 64 bits; use a string")
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise UnstorableError(path, f"{value} is not a JSON number; use None or a string")
    elif value is not None:
        why = f"{type(value).__name__} is not JSON; convert it to a string, list or dict"
        raise UnstorableError(path, why)
    return value


def check_stored(value: Any, path: str, bytes_max: int = VALUE_BYTES_MAX) -> Any:
    """Works like `check`, and also applies the node's size limit."""
    text = json.dumps(check(value, path), ensure_ascii=False, separators=(",", ":"))
    if (size := len(text.encode(errors="replace"))) > bytes_max:
        why = f"it is {size} bytes as JSON, but the limit is {bytes_max}; store less"
        raise UnstorableError(path, why)
    return value


def string_keys(fields: dict[Any, Any], path: str) -> dict[str, Any]:
    """Returns the fields with the keys that they have in JSON."""
    converted: dict[str, Any] = {}
    for key, item in fields.items():
        if not isinstance(key, (str, int, float, type(None))):
            raise UnstorableError(path, f"the key {key!r} is not JSON; use strings as keys")
        text = key if isinstance(key, str) else json.dumps(key)
        if text in converted:
            why = f"the keys {text} and {text!r} are the same in JSON; use strings as keys"
            raise UnstorableError(path, why)
        converted[text] = item
    return converted


def encode(value: Any) -> bytes:
    """Returns the value as JSON. Raises `TypeError` or `ValueError` if JSON cannot express it."""
    text = _ENCODER.encode(value)
    if _MANY_DIGITS.search(text):
        json.loads(text, parse_int=_check_integer)
    return text.encode()


def _check_integer(digits: str) -> None:
    # The node would round the integer to a float.
    if not -(2**63) <= int(digits) < 2**64:
        raise ValueError("an integer does not fit in 64 bits: convert it to a string")


def present(**fields: Any) -> dict[str, Any]:
    """Returns the fields that are not `None`."""
    return {name: value for name, value in fields.items() if value is not None}


def milliseconds(duration: Duration | None) -> int | None:
    """Returns the duration in whole milliseconds."""
    if duration is None:
        return None
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 0 <= seconds < math.inf:
        raise ValueError(f"invalid duration {duration!r}: use a number of seconds, 0 or more")
    return round(seconds * 1000)
