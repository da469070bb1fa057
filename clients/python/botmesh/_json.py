"""Conversions from Python values to the JSON of the handler protocol."""

from __future__ import annotations

import json
import math
import re
from datetime import timedelta
from typing import Any, Union

Duration = Union[float, timedelta]
"""A number of seconds, or a `timedelta`."""

_ENCODER = json.JSONEncoder(allow_nan=False, separators=(",", ":"))
_MANY_DIGITS = re.compile(r"[0-9]{19}")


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
