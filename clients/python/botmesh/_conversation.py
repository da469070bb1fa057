"""Conversations: functions that ask questions and wait, and that survive any restart."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import date, time
from typing import TYPE_CHECKING, Any, Optional, TypedDict, TypeVar, Union, overload

from ._content import Sendable, content_json
from ._context import Context
from ._json import Duration, encode, milliseconds, present
from ._message import Contact, File, Location, message_from
from ._operations import Operations
from .errors import NoAnswerError

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
Check = Callable[[T], Union[Optional[str], Awaitable[Optional[str]]]]
"""Returns the text that explains why an answer is invalid, or `None` to accept the answer."""


class AskOptions(TypedDict, total=False):
    """The options of every question."""

    attempts: int
    """Raises `NoAnswerError` after this many invalid answers."""
    timeout: Duration
    """Raises `NoAnswerError` if the user does not answer in time."""
    otherwise: str
    """The reply to an answer of the wrong type."""
    id: str
    """Names the question, so that its wording can change while users are in the conversation."""
    about: Any
    """The JSON data that the answer refers to. If it changes, the question is asked again.

    With an `id`, the default is the numbers in the question's text.
    """


class Conversation(Context):
    """A running conversation.

    The function runs again from its start after each answer, and the node returns the stored
    results of everything that it has already done. Put side effects, and values that can change
    (the time, random numbers, database queries), inside `once`.

    `messages` and `state` are those at the conversation's start. Changes to `state` are committed
    when the conversation ends.
    """

    def __init__(
        self, request: dict[str, Any], operations: Operations, names: Callable[[Any], str]
    ) -> None:
        super().__init__(request, operations, names)
        self.input: Any = request["conversation"].get("input")
        """The value that was passed to `enter`."""
        self.id: str = request["conversation"]["id"]
        """Identifies this conversation, for example to the sender of a signal."""

    async def ask(
        self, question: Sendable, *, check: Check[str] | None = None, **options: Unpack[AskOptions]
    ) -> str:
        """Asks for text. The question's buttons are suggestions."""
        return await self._ask(question, "text", lambda got: str(got["value"]), check, options)

    async def ask_number(
        self, question: Sendable, *, check: Check[int] | None = None, **options: Unpack[AskOptions]
    ) -> int:
        """Asks for a whole number."""
        return await self._ask(question, "integer", lambda got: int(got["value"]), check, options)

    async def ask_float(
        self,
        question: Sendable,
        *,
        check: Check[float] | None = None,
        **options: Unpack[AskOptions],
    ) -> float:
        """Asks for a number that can have a fraction."""
        return await self._ask(question, "number", lambda got: float(got["value"]), check, options)

    async def ask_date(
        self, question: Sendable, *, check: Check[date] | None = None, **options: Unpack[AskOptions]
    ) -> date:
        """Asks for a date, such as "tomorrow" or "3 April"."""
        return await self._ask(
            question, "date", lambda got: date.fromisoformat(got["value"]), check, options
        )

    async def ask_time(
        self, question: Sendable, *, check: Check[time] | None = None, **options: Unpack[AskOptions]
    ) -> time:
        """Asks for a time of day, such as "7pm"."""
        return await self._ask(
            question, "time", lambda got: time.fromisoformat(got["value"]), check, options
        )

    async def confirm(self, question: Sendable, **options: Unpack[AskOptions]) -> bool:
        """Asks for yes or no."""
        return await self._ask(question, "confirm", lambda got: bool(got["value"]), None, options)

    @overload
    async def ask_choice(
        self, question: Sendable, choices: Mapping[str, T], **options: Unpack[AskOptions]
    ) -> T: ...
    @overload
    async def ask_choice(
        self, question: Sendable, choices: Sequence[str], **options: Unpack[AskOptions]
    ) -> str: ...
    async def ask_choice(
        self,
        question: Sendable,
        choices: Mapping[str, Any] | Sequence[str],
        **options: Unpack[AskOptions],
    ) -> Any:
        """Asks for one of the titles. Returns that title, or its value if `choices` maps them."""
        if isinstance(choices, str):
            raise TypeError(f"expected several choices, but got one string: use [{choices!r}]")
        values = list(choices.values() if isinstance(choices, Mapping) else choices)
        return await self._ask(
            question, "choice", lambda got: values[got["value"]], None, options, list(choices)
        )

    async def ask_file(
        self, question: Sendable, *, check: Check[File] | None = None, **options: Unpack[AskOptions]
    ) -> File:
        """Asks for a file. Pass the result to `download` to get its bytes."""
        file: File = await self._ask(question, "file", _part("file"), check, options)
        return file

    async def ask_location(self, question: Sendable, **options: Unpack[AskOptions]) -> Location:
        """Asks for a location."""
        location: Location = await self._ask(question, "location", _part("location"), None, options)
        return location

    async def ask_contact(self, question: Sendable, **options: Unpack[AskOptions]) -> Contact:
        """Asks for a contact."""
        contact: Contact = await self._ask(question, "contact", _part("contact"), None, options)
        return contact

    async def sleep(self, duration: Duration) -> None:
        """Waits on a timer that the cluster stores, so the wait can last for days."""
        await self._operations.send("sleep", ms=milliseconds(duration))

    async def wait_for(self, name: str, *, timeout: Duration | None = None) -> Any:
        """Waits for a signal and returns its value. Raises `NoAnswerError` after `timeout`."""
        fields = present(name=name, within_ms=milliseconds(timeout))
        result = await self._operations.send("wait_for", **fields)
        if result["status"] != "received":
            raise NoAnswerError(result["status"])
        return result.get("value")

    async def _ask(
        self,
        question: Sendable,
        expect: str,
        read: Callable[[dict[str, Any]], T],
        check: Check[T] | None,
        options: AskOptions,
        choices: list[str] | None = None,
    ) -> T:
        for name in options.keys() - AskOptions.__annotations__.keys():
            raise TypeError(
                f"unknown option {name!r}: use id, about, attempts, timeout or otherwise"
            )
        content, attempts = content_json(question), options.get("attempts")
        fields = present(
            expect=expect,
            choices=choices,
            timeout_ms=milliseconds(options.get("timeout")),
            otherwise=options.get("otherwise"),
            id=options.get("id"),
            about=options.get("about"),
        )
        # Each iteration needs another answer from the user.
        while True:
            got = await self._operations.send(
                "ask", content=content, **fields, **present(attempts=attempts)
            )
            if got["status"] != "answered":
                raise NoAnswerError(got["status"])
            value = read(got)
            objection = check and await self._objection(check, value, got["value"])
            if not objection:
                return value
            if attempts is not None and (attempts := attempts - 1) < 1:
                raise NoAnswerError("exhausted")
            content = present(text=objection, buttons=content.get("buttons"))

    async def _objection(self, check: Check[T], value: T, raw: Any) -> Any:
        """Records the verdict, so that an accepted answer stays accepted in later runs."""
        # The name depends on the answer, so a verdict never applies to a different answer.
        name = f"check-{hashlib.sha256(encode(raw)).hexdigest()[:16]}"
        objection: Any = await self.once(name, lambda _: check(value))
        if not isinstance(objection, (str, type(None))):
            raise TypeError(f"check returned {objection!r}: return an error text or None")
        return objection


def _part(name: str) -> Callable[[dict[str, Any]], Any]:
    return lambda got: getattr(message_from({**got["message"], name: got["value"]}), name)
