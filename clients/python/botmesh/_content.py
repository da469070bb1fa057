"""Rich content for replies: Markdown, buttons, lists, files and locations."""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, Union

from ._json import present

MediaKind = Literal["photo", "video", "audio", "voice", "document", "sticker"]
Options = Union[Iterable[str], Mapping[str, str]]
"""The titles of buttons or rows, or a mapping from each title to its id."""


@dataclass(frozen=True)
class Content:
    """A reply. Start with a class method, and chain the other methods, which return a copy.

    Content.markdown("**Ready?**").buttons(["Yes", "No"])
    """

    json: Mapping[str, Any]
    """The content as the handler protocol describes it."""

    @classmethod
    def text(cls, text: str) -> Content:
        """Creates plain text."""
        return cls({"text": text})

    @classmethod
    def markdown(cls, source: str) -> Content:
        """Creates Markdown, which the node converts to each platform's format."""
        return cls({"markdown": source})

    @classmethod
    def media(
        cls, kind: MediaKind, source: str | bytes, name: str | None = None, mime: str | None = None
    ) -> Content:
        """Creates a file from its URL or its bytes."""
        if isinstance(source, str):
            return cls({"media": present(kind=kind, url=source, name=name, mime=mime)})
        encoded = base64.b64encode(source).decode()
        return cls({"media": present(kind=kind, base64=encoded, name=name, mime=mime)})

    @classmethod
    def photo(cls, source: str | bytes, name: str | None = None) -> Content:
        """Creates a photo from its URL or its bytes."""
        return cls.media("photo", source, name)

    @classmethod
    def document(cls, source: str | bytes, name: str | None = None) -> Content:
        """Creates a document from its URL or its bytes."""
        return cls.media("document", source, name)

    @classmethod
    def location(
        cls, latitude: float, longitude: float, name: str | None = None, address: str | None = None
    ) -> Content:
        """Creates a location."""
        place = present(latitude=latitude, longitude=longitude, name=name, address=address)
        return cls({"location": place})

    @classmethod
    def contact(cls, name: str, phone: str) -> Content:
        """Creates a contact."""
        return cls({"contact": {"name": name, "phone": phone}})

    @classmethod
    def deleting(cls, tag: str) -> Content:
        """Deletes the chat's latest message with this tag."""
        return cls({"tag": tag, "change": "delete"})

    def caption(self, text: str) -> Content:
        """Sets the caption of a file."""
        return self._with(text=text)

    def buttons(self, buttons: Options, *, single_use: bool = False) -> Content:
        """Adds buttons. A button's id defaults to its title.

        With `single_use`, only the first tap on each of this message's buttons reaches a route.
        """
        added = _options(buttons)
        if single_use:
            added = [{"id": one, "title": one} if isinstance(one, str) else one for one in added]
            added = [{**one, "single_use": True} for one in added]
        return self._with(buttons=[*self.json.get("buttons", []), *added])

    def link(self, title: str, url: str) -> Content:
        """Adds a button that opens a URL."""
        return self._with(buttons=[*self.json.get("buttons", []), {"title": title, "url": url}])

    def list(self, opener: str, sections: Mapping[str, Options]) -> Content:
        """Adds a menu. `sections` maps each section's title to its rows."""
        listed = [{"title": title, "rows": _options(rows)} for title, rows in sections.items()]
        return self._with(list={"opener": opener, "sections": listed})

    def quoting(self, message_id: str) -> Content:
        """Sends the content as a reply to that message."""
        return self._with(quote=message_id)

    def tagged(self, tag: str) -> Content:
        """Tags the message, so that you can edit or delete it later."""
        return self._with(tag=tag)

    def replacing(self, tag: str) -> Content:
        """Edits the chat's latest message with this tag."""
        return self._with(tag=tag, change="replace")

    def _with(self, **fields: Any) -> Content:
        return Content({**self.json, **fields})


Sendable = Union[str, Content, Mapping[str, Any]]
"""Plain text, a `Content`, or the content JSON of the handler protocol."""


def _options(options: Options) -> list[Any]:
    if isinstance(options, str):
        raise TypeError(f"expected several titles, but got one string: use [{options!r}]")
    if isinstance(options, Mapping):
        return [{"id": option_id, "title": title} for title, option_id in options.items()]
    return list(options)


def content_json(content: Sendable) -> dict[str, Any]:
    """Returns the content's JSON object."""
    if isinstance(content, str):
        return {"text": content}
    if isinstance(content, Content):
        return dict(content.json)
    if isinstance(content, Mapping):
        return dict(content)
    raise TypeError(f"cannot send a {type(content).__name__}: use a str, a Content or a dict")
