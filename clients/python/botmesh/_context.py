"""What a handler receives: the messages, the chat's state, and the operations of its turn."""

from __future__ import annotations

import re
from collections.abc import AsyncIterable, Awaitable, Callable
from copy import deepcopy
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, TypeVar, overload

from . import _recorded
from ._content import Sendable, content_json
from ._exceptions import Declared, ErrorTypes
from ._json import Duration, check, check_stored, milliseconds, present
from ._message import File, Message, PastMessage, message_from, past_message_from
from ._operations import Operations
from ._recorded import Streamed
from ._typed import about_json
from .errors import BotmeshError

T = TypeVar("T")
U = TypeVar("U")

SWAPS_MAX = 100


@dataclass(frozen=True)
class Waiting:
    """A chat's open conversation."""

    name: str
    id: str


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
        return await self._swap(expected=check(expected, "expected"), value=self._checked(value))

    async def _swap(self, **fields: Any) -> bool:
        return bool(await self._operations.send("shared_swap", name=self._name, **fields))

    def _checked(self, value: T) -> T:
        check(value, f"shared({self._name!r})")
        return value

    async def update(self, change: Callable[[Any], T], default: Any = None) -> T:
        """Replaces the value with `change(value)`, and returns the new value.

        The update takes effect once, even if the handler is retried. `change` runs again if another
        chat has changed the value, so it must have no side effects.
        """
        queued = {"update": True} if self._operations.minor else {}
        for _ in range(SWAPS_MAX):
            async with self._operations.recorded_call():
                old = await self._operations.send("shared_get", name=self._name, **queued)
                try:
                    new = self._checked(change(deepcopy(default if old is None else old)))
                except Exception:
                    # A queued value is tentative. The error counts only if the value was real.
                    if not queued or await self._swap(expected=old, abort=True, **queued):
                        raise
                    continue
                if await self._swap(expected=old, value=new, **queued):
                    return new
        raise BotmeshError(
            f"other chats changed the shared value {self._name!r} during {SWAPS_MAX} attempts "
            "to update it: split it into several values"
        )


class Context:
    """One turn of a chat. It is valid until the handler returns."""

    def __init__(
        self,
        request: dict[str, Any],
        operations: Operations,
        names: Callable[[Any], str],
        declared: Declared,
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
        waiting = request.get("waiting")
        self.waiting: Waiting | None = Waiting(waiting["name"], waiting["id"]) if waiting else None
        """The chat's open conversation, in a route. While there is one, `enter` is refused."""
        self._match: re.Match[str] | None = None
        self._operations, self._names, self._declared = operations, names, declared
        self._entered: dict[str, Any] | None = None

    @property
    def match(self) -> re.Match[str]:
        """Returns the match of an `on_regex` route."""
        if self._match is None:
            raise AttributeError("`match` is available only in an on_regex handler")
        return self._match

    def enter(self, conversation: Callable[..., Any] | str, input: Any = None) -> None:
        """Starts a conversation when the handler returns. `input` can be any JSON value."""
        if self._operations.has_returned:
            self._operations.report_late("enter")
        self._entered = {"name": self._names(conversation), "input": check_stored(input, "input")}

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
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: type[T],
    ) -> T: ...
    @overload
    async def once(
        self,
        name: str,
        call: Callable[[str], Awaitable[T]],
        *,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: object = None,
    ) -> T: ...
    @overload
    async def once(
        self,
        name: str,
        call: Callable[[str], T],
        *,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: object = None,
    ) -> T: ...
    async def once(
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: object = None,
    ) -> Any:
        """Runs `call(idempotency_key)` and records its result, which later runs return.

        If the call is interrupted or fails, its retry has the same key, unless its exception is
        listed in `definite`. A result is never returned for a different `about`.

        The result can consist of JSON data, dataclasses, pydantic models, dates and `Decimal`. A
        replay finds their classes, and those of exceptions, by name. `returns` and `errors` supply
        the classes that have moved or are defined inside a function.
        """
        begin = present(name=name, about=about_json(about))
        declared = self._declared.plus(errors, definite)
        return await _recorded.Once(self._operations, call, begin, declared, returns).run()

    @overload
    async def at_most_once(
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        default: U,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: type[T],
    ) -> T | U: ...
    @overload
    async def at_most_once(
        self,
        name: str,
        call: Callable[[str], Awaitable[T]],
        *,
        default: U,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: object = None,
    ) -> T | U: ...
    @overload
    async def at_most_once(
        self,
        name: str,
        call: Callable[[str], T],
        *,
        default: U,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: object = None,
    ) -> T | U: ...
    async def at_most_once(
        self,
        name: str,
        call: Callable[[str], Any],
        *,
        default: Any,
        about: Any = None,
        errors: ErrorTypes = (),
        definite: ErrorTypes = (),
        returns: object = None,
    ) -> Any:
        """Works like `once`, but returns `default` instead of repeating an unfinished call."""
        begin = present(name=name, about=about_json(about), at_most_once=True)
        declared = self._declared.plus(errors, definite)
        return await _recorded.Once(self._operations, call, begin, declared, returns, default).run()

    async def stream(
        self,
        name: str,
        source: Callable[[str], AsyncIterable[str]],
        *,
        data: Callable[[], Any] | None = None,
        plain: bool = False,
        about: Any = None,
        errors: ErrorTypes = (),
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
            about=about_json(about),
            idle_timeout_ms=milliseconds(idle_timeout),
            timeout_ms=milliseconds(timeout),
        )
        declared = self._declared.plus(errors, ())
        return await _recorded.stream(self._operations, source, data, begin, declared)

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
        check(data, "data")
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
        self,
        chat: str,
        name: str,
        value: Any = None,
        *,
        key: str | None = None,
        conversation: str | None = None,
    ) -> None:
        """Sends a signal to a chat's conversation. `key` is an optional idempotency key.

        If `conversation` is set, only the conversation with that `id` can receive the signal.
        """
        fields = {"value": check(value, "value"), **present(key=key, conversation=conversation)}
        await self._operations.send("signal", chat=chat, name=name, **fields)

    def shared(self, name: str) -> Shared:
        """Returns the value with this name, which all chats share."""
        return Shared(self._operations, name)
