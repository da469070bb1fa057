"""Received messages and the entries of a chat's history."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class File:
    """A received file. Pass it to `download` to get its bytes."""

    kind: str
    """`photo`, `video`, `audio`, `voice`, `document` or `sticker`."""
    id: str
    message_id: str
    name: str | None = None
    mime: str | None = None
    size: int | None = None


@dataclass(frozen=True)
class Location:
    """A received location."""

    latitude: float
    longitude: float
    name: str | None = None
    address: str | None = None


@dataclass(frozen=True)
class Contact:
    """A received contact."""

    name: str
    phone: str


@dataclass(frozen=True)
class Choice:
    """A tapped button or list row."""

    id: str
    title: str


@dataclass(frozen=True)
class Message:
    """A received message. `text` is the caption of a file, or the title of a tapped button."""

    id: str
    text: str
    lang: str | None = None
    file: File | None = None
    location: Location | None = None
    contact: Contact | None = None
    choice: Choice | None = None
    extra: Any = None
    """The provider's raw data."""
    in_group: bool = False
    mentions_bot: bool = False
    """Whether the message mentions the bot or replies to it."""

    @property
    def kind(self) -> str:
        """Returns `text`, `location`, `contact`, `choice`, or the kind of the file."""
        if self.file:
            return self.file.kind
        if self.location:
            return "location"
        if self.contact:
            return "contact"
        return "choice" if self.choice else "text"


@dataclass(frozen=True)
class PastMessage:
    """An entry of a chat's history."""

    role: str
    """`user`, `assistant`, `tool` or `system`."""
    text: str
    kind: str | None = None
    """`tool_call`, `tool_result` or `note`, or `None` for a message."""
    id: str | None = None
    data: Any = None
    stopped: bool = False
    at_ms: int = 0


def _known(cls: Any, fields: dict[str, Any]) -> dict[str, Any]:
    """Omits the fields that a later release of the node may add."""
    return {name: value for name, value in fields.items() if name in cls.__dataclass_fields__}


def message_from(fields: dict[str, Any]) -> Message:
    """Reads a message of the protocol."""
    known = _known(Message, fields)
    if "file" in known:
        known["file"] = File(**_known(File, {**known["file"], "message_id": fields["id"]}))
    for name, cls in (("location", Location), ("contact", Contact), ("choice", Choice)):
        if name in known:
            known[name] = cls(**_known(cls, known[name]))
    return Message(**known)


def past_message_from(fields: dict[str, Any]) -> PastMessage:
    """Reads a history entry of the protocol."""
    return PastMessage(**_known(PastMessage, fields))
