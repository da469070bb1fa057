"""What a handler receives: the messages, the chat's state, and the operations of its turn."""

from __future__ import annotations

import re
from collections.abc import AsyncIterable, Awaitable, Callable
from copy import deepcopy
from datetime import datetime
from typing import Any, Literal, TypeVar, overload

from . import _recorded
from ._content import Sendable, content_json
from ._json import Duration, milliseconds, present
from ._message import File, Message, PastMessage, message_from, past_message_from
from ._operations import Operations
from ._recorded import Streamed
from .errors import BotmeshError

T = TypeVar("T")
U = TypeVar("U")

SWAPS_MAX = 100


class Shared:
    """A JSON value that all chats share."""

    def __init__(self, operations: Operations, name: str) -> None:
        self._operations, self._name = operations, name

    async def get(self, default: Any = None) -> Any:
        """Returns the value, or `default` if there is none. A retry reads the same value."""
        value = await self._operations.send("shared_get", name=self._name)
        return default if value is None else value

    async def swap(self, expected: Any, value: Any) -> bool:
        """Sets the value if it equals `expected`, and returns whether it did."""
        fields = {"name": self._name, "expected": expected, "value": value}
        return bool(await self._operations.send("shared_swap", **fields))

    async def update(self, change: Callable[[Any], T], default: Any = None) -> T:
        """Replaces the value with `change(value)`, and returns the new value.

        The update takes effect once, even if the handler is retried. `change` runs again if another
        chat has changed the value, so it must have no side effects.
        """
        for _ in range(SWAPS_MAX):
            old = await self.get()
            new = change(deepcopy(default if old is None else old))
            if await self.swap(old, new):
                return new
        raise BotmeshError(
            f"other chats changed the shared value {self._name!r} during {SWAPS_MAX} attempts "
            "to update it: split it into several values"
        )


class Context:
    """One turn of a chat. It is valid until the handler returns."""

    def __init__(
        self, request: dict[str, Any], operations: Operations, names: Callable[[Any], str]
    ) -> None:
        self.chat: str = request["chat"]
        """The chat's key, such as `telegram:42`."""
        self.messages: list[Message] = [message_from(one) for one in request["messages"]]
        """The messages of this turn, oldest first. There are several only with `gather`."""
        self.message: Message = self.messages[-1]
        """The newest message."""
        self.text: str = "\n".join(message.text for message in self.messages)
        """The texts of the messages, joined with line breaks."""
        state = request.get("state")
        self.state: dict[str, Any] = {} if state is None else state
        """The chat's JSON state. Changes are committed when the handler returns."""
        self.attempt: int = request["attempt"]
        """The number of this attempt, starting at 1."""
        self.traceparent: str | None = request.get("traceparent")
        """The W3C trace context of this turn, if the node exports traces."""
        self.args: str = ""
        """The text after the command, in an `on_command` handler."""
        self._match: re.Match[str] | None = None
        self._operations, self._names = operations, names
        self._entered: dict[str, Any] | None = None

    @property
    def match(self) -> re.Match[str]:
        """Returns the match of an `on_regex` route."""
        if self._match is None:
            raise AttributeError("`match` is available only in an on_regex handler")
        return self._match

    def enter(self, conversation: Callable[..., Any] | str, input: Any = None) -> None:
        """Starts a conversation when the handler returns. `input` can be any JSON value."""
        self._entered = {"name": self._names(conversation), "input": input}

    async def say(self, content: Sendable) -> None:
        """Sends a reply. A retry of the handler does not send it again."""
        await self._operations.send("say", content=content_json(content))

    async def post(self, chat: str, content: Sendable) -> None:
        """Sends a message to another chat."""
        await self._operations.send("post", chat=chat, content=content_json(content))

    async def typing(self) -> None:
        """Shows the typing indicator until the next reply."""
        await self._operations.send("typing")

    async def react(self, emoji: str) -> None:
        """Reacts to the message. A conversation cannot react."""
        await self._operations.send("react", emoji=emoji)

    async def hand_to_person(self) -> None:
        """Sends the chat's later messages to the `on_handoff` handler, until `hand_back`."""
        await self._operations.send("hand_to_person")

    async def hand_back(self, chat: str) -> None:
        """Ends the handoff of a chat."""
        await self._operations.send("hand_back", chat=chat)

    async def download(self, file: File | None = None, *, bytes_max: int | None = None) -> bytes:
        """Returns the bytes of a received file, by default of this turn's newest file."""
        file = file or next((one.file for one in reversed(self.messages) if one.file), None)
        if file is None:
            raise ValueError("this turn has no file to download: check `ctx.message.file` first")
        return await self._operations.download(file.message_id, bytes_max)

    @overload
    async def once(
        self, name: str, call: Callable[[str], Awaitable[T]], *, about: Any = None
    ) -> T: ...
    @overload
    async def once(self, name: str, call: Callable[[str], T], *, about: Any = None) -> T: ...
    async def once(self, name: str, call: Callable[[str], Any], *, about: Any = None) -> Any:
        """Runs `call(idempotency_key)` and records its JSON result, which later runs return.

        If the call is interrupted, it runs again with the same key. If a later run passes a
        different `about`, the call fails instead of returning a result for the wrong input.
        """
        return await _recorded.once(self._operations, call, present(name=name, about=about))

    @overload
    async def at_most_once(
        self, name: str, call: Callable[[str], Awaitable[T]], *, default: U, about: Any = None
    ) -> T | U: ...
    @overload
    async def at_most_once(
        self, name: str, call: Callable[[str], T], *, default: U, about: Any = None
    ) -> T | U: ...
    async def at_most_once(
        self, name: str, call: Callable[[str], Any], *, default: Any, about: Any = None
    ) -> Any:
        """Works like `once`, but returns `default` instead of repeating an unfinished call."""
        begin = present(name=name, about=about, at_most_once=True)
        return await _recorded.once(self._operations, call, begin, default)

    async def stream(
        self,
        name: str,
        source: Callable[[str], AsyncIterable[str]],
        *,
        data: Callable[[], Any] | None = None,
        plain: bool = False,
        about: Any = None,
        idle_timeout: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Streamed:
        """Shows the text of `source(idempotency_key)` as it grows, and records the whole answer.

        The text is Markdown, unless `plain` is set. `data` runs when the source has ended, and its
        JSON result is recorded with the text. If the user stops the answer, the source is canceled.
        """
        begin = present(
            name=name,
            plain=plain,
            about=about,
            idle_timeout_ms=milliseconds(idle_timeout),
            timeout_ms=milliseconds(timeout),
        )
        return await _recorded.stream(self._operations, source, data, begin)

    async def is_stopped(self) -> bool:
        """Returns whether the user has stopped this turn."""
        return bool(await self._operations.send("is_stopped"))

    async def history(self) -> list[PastMessage]:
        """Returns the chat's earlier messages, oldest first. Requires `Bot(keep_history=..)`."""
        return [past_message_from(entry) for entry in await self._operations.send("history")]

    async def add_to_history(
        self, kind: Literal["tool_call", "tool_result", "note"], data: Any, id: str | None = None
    ) -> None:
        """Adds an entry to the history. A tool call and its result need the same `id`."""
        await self._operations.send("add_to_history", kind=kind, data=data, **present(id=id))

    async def remind(
        self,
        key: str,
        content: Sendable,
        *,
        after: Duration | None = None,
        at: datetime | None = None,
    ) -> None:
        """Sends the content later. It replaces the chat's reminder with the same key."""
        if (after is None) == (at is None):
            raise ValueError(f"the reminder {key!r} needs exactly one of `after` and `at`")
        if at is not None and at.utcoffset() is None:
            raise ValueError(f"the time of the reminder {key!r} has no time zone: set its tzinfo")
        when = present(after_ms=milliseconds(after), at=at and at.isoformat())
        await self._operations.send("remind", key=key, content=content_json(content), **when)

    async def cancel_reminder(self, key: str) -> None:
        """Cancels the chat's reminder with this key, if there is one."""
        await self._operations.send("cancel_reminder", key=key)

    async def signal(
        self, chat: str, name: str, value: Any = None, *, key: str | None = None
    ) -> None:
        """Sends a signal to a chat's conversation. `key` is an optional idempotency key."""
        await self._operations.send("signal", chat=chat, name=name, value=value, **present(key=key))

    def shared(self, name: str) -> Shared:
        """Returns the value with this name, which all chats share."""
        return Shared(self._operations, name)
