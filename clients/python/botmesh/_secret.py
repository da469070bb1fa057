"""The handler secret, which can come from a file that changes."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from time import monotonic

from ._operations import log
from ._signature import key_of

RELOAD_SECONDS = 1
KEY_BYTES_MIN = 16


class Secret:
    """One secret, or two on separate lines."""

    def __init__(self, text: str, file: Path | None = None) -> None:
        self._keys, self._file, self._read_at = _keys_of(text), file, monotonic()
        self._fault: str | None = None

    @staticmethod
    def configured(given: str | None) -> Secret | None:
        """Returns the given secret, or else the one that the environment specifies."""
        if given is None:
            given = os.environ.get("BOTMESH_HANDLER_SECRET") or None
        if given is not None:
            return Secret(given)
        if not (name := os.environ.get("BOTMESH_HANDLER_SECRET_FILE")):
            return None
        file = Path(name).absolute()
        return Secret(_read(file), file if file.is_file() else None)

    def keys(self) -> list[bytes]:
        """Returns the current keys. If the file has become invalid, the previous ones remain."""
        if self._file and monotonic() - self._read_at >= RELOAD_SECONDS:
            self._read_at = monotonic()
            try:
                self._keys, self._fault = _keys_of(_read(self._file)), None
            except ValueError as error:
                if self._fault != str(error):
                    log.warning("still using the previous handler secret: %s", error)
                self._fault = str(error)
        return self._keys


def _read(file: Path) -> str:
    try:
        text = file.read_bytes().decode()
    except (OSError, UnicodeError) as error:
        why = error.strerror if isinstance(error, OSError) else "it is not UTF-8"
        raise ValueError(f"cannot read BOTMESH_HANDLER_SECRET_FILE: {why}") from None
    if len(_lines(text)) > 2:
        raise ValueError("BOTMESH_HANDLER_SECRET_FILE has more than two lines: remove the oldest")
    return text


def _lines(text: str) -> list[str]:
    return [line for line in text.split("\n") if line.strip()]


def _keys_of(text: str) -> list[bytes]:
    if len(_lines(text)) != 2:
        return [key_of(text)]
    # An older node reads both lines as one secret, whose last line may be easy to guess.
    keys = [key for key in map(key_of, _lines(text)) if len(key) >= KEY_BYTES_MIN]
    with suppress(ValueError):
        keys.append(key_of(text))
    return keys
