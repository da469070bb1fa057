"""Conversations: functions that ask questions and wait, and that survive any restart."""

from __future__ import annotations

import asyncio
import hashlib
import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import date, time
from decimal import InvalidOperation
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from ._content import Sendable, content_json
from ._context import Context
from ._exceptions import Declared, leaves
from ._json import Duration, encode, milliseconds, present
from ._message import Contact, File, Location, message_from
from ._operations import Operations
from ._questions import AskOptions, Names, Signal, asks, must_be_awaited
from ._recorded import Once
from ._tasks import is_in_group_with
from ._typed import about_json
from .errors import ConversationEnded, InvalidAnswerError, NoAnswerError

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")

OPTIONS = {*AskOptions.__annotations__, "check", "parse", "or_signal"}


class Conversation(Context):
    """A running conversation.

    The function runs again from its start after each answer, and the node returns the stored
    results of everything that it has already done. Put side effects, and values that can change
    (the time, random numbers, database queries), inside `once`.

    `messages` and `state` are those at the conversation's start. Changes to `state` are committed
    when the conversation ends.
    """

    def __init__(
        self,
        request: dict[str, Any],
        operations: Operations,
        names: Callable[[Any], str],
        declared: Declared,
    ) -> None:
        super().__init__(request, operations, names, declared)
        self.input: Any = request["conversation"].get("input")
        """The value that was passed to `enter`."""
        self.id: str = request["conversation"]["id"]
        """Identifies this conversation, for example to the sender of a signal."""
        self.is_deploy_check: bool = operations.is_deploy_check
        """Whether `botmesh deploy check` is replaying the conversation. No operation runs."""
        self._ending: asyncio.Task[Any] | None = None
        """The first task that has received `ConversationEnded`."""
        self._waiters: set[object] = set()

    @asks
    async def ask(self, question: Sendable, **options: Any) -> str:
        """Asks for text. The question's buttons are suggestions."""
        return await self._ask(question, "text", lambda got: str(got["value"]), options)

    @asks
    async def ask_number(self, question: Sendable, **options: Any) -> int:
        """Asks for a whole number."""
        return await self._ask(question, "integer", lambda got: int(got["value"]), options)

    @asks
    async def ask_float(self, question: Sendable, **options: Any) -> float:
        """Asks for a number that can have a fraction."""
        return await self._ask(question, "number", lambda got: float(got["value"]), options)

    @asks
    async def ask_date(self, question: Sendable, **options: Any) -> date:
        """Asks for a date, such as "tomorrow" or "3 April"."""
        return await self._ask(
            question, "date", lambda got: date.fromisoformat(got["value"]), options
        )

    @asks
    async def ask_time(self, question: Sendable, **options: Any) -> time:
        """Asks for a time of day, such as "7pm"."""
        return await self._ask(
            question, "time", lambda got: time.fromisoformat(got["value"]), options
        )

    @asks
    async def confirm(self, question: Sendable, **options: Any) -> bool:
        """Asks for yes or no."""
        return await self._ask(question, "confirm", lambda got: bool(got["value"]), options)

    @overload
    async def ask_choice(
        self, question: Sendable, choices: Mapping[str, T], **options: Unpack[AskOptions]
    ) -> T: ...
    @overload
    async def ask_choice(
        self, question: Sendable, choices: Sequence[str], **options: Unpack[AskOptions]
    ) -> str: ...
    @overload
    async def ask_choice(
        self,
        question: Sendable,
        choices: Mapping[str, T],
        *,
        or_signal: Names,
        **options: Unpack[AskOptions],
    ) -> T | Signal: ...
    @overload
    async def ask_choice(
        self,
        question: Sendable,
        choices: Sequence[str],
        *,
        or_signal: Names,
        **options: Unpack[AskOptions],
    ) -> str | Signal: ...
    @must_be_awaited
    async def ask_choice(
        self, question: Sendable, choices: Mapping[str, Any] | Sequence[str], **options: Any
    ) -> Any:
        """Asks for one of the titles. Returns that title, or its value if `choices` maps them."""
        if isinstance(choices, str):
            raise TypeError(f"expected several choices, but got one string: use [{choices!r}]")
        values = list(choices.values() if isinstance(choices, Mapping) else choices)
        return await self._ask(
            question, "choice", lambda got: values[got["value"]], options, list(choices)
        )

    @asks
    async def ask_file(self, question: Sendable, **options: Any) -> File:
        """Asks for a file. Pass the result to `download` to get its bytes."""
        file: File = await self._ask(question, "file", _part("file"), options)
        return file

    @asks
    async def ask_location(self, question: Sendable, **options: Any) -> Location:
        """Asks for a location."""
        location: Location = await self._ask(question, "location", _part("location"), options)
        return location

    @asks
    async def ask_contact(self, question: Sendable, **options: Any) -> Contact:
        """Asks for a contact."""
        contact: Contact = await self._ask(question, "contact", _part("contact"), options)
        return contact

    @must_be_awaited
    async def sleep(self, duration: Duration) -> None:
        """Waits on a timer that the cluster stores, so the wait can last for days."""
        await self._wait("sleep", {"ms": milliseconds(duration)})

    @must_be_awaited
    async def wait_for(self, name: str, *, timeout: Duration | None = None) -> Any:
        """Waits for a signal and returns its value. Raises `NoAnswerError` after `timeout`."""
        result = await self._wait("wait_for", present(name=name, within_ms=milliseconds(timeout)))
        if result["status"] != "received":
            raise NoAnswerError(result["status"])
        return result.get("value")

    async def _run(self, function: Callable[[Conversation], Awaitable[T]]) -> T | None:
        """Runs the author's function, and returns its last reply."""
        last = None
        try:
            last = await function(self)
            await self._operations.check_awaited()
        except BaseException as error:
            if not all(
                isinstance(one, (ConversationEnded, NoAnswerError)) for one in leaves(error)
            ):
                raise
        # `gather` raises its first exception while its other tasks are still cleaning up.
        if self._ending and (others := self._operations.tasks & self._waiters):
            for outcome in await asyncio.gather(*others, return_exceptions=True):
                if isinstance(outcome, Exception):
                    raise outcome
        return last

    async def _wait(self, op: str, fields: dict[str, Any]) -> Any:
        operations = self._operations
        if operations.minor:
            fields["cleanup"] = True
        if operations.tasks:
            self._waiters.add(asyncio.current_task())
        try:
            return await operations.send(op, **fields)
        except ConversationEnded:
            if not self._ending:
                # A conversation that was canceled or timed out starts no other one.
                self._ending, self._entered, operations.waits = asyncio.current_task(), None, []
            elif is_in_group_with(self._ending):
                # The group cancels this task when that one ends, which would interrupt a cleanup.
                await asyncio.wait([self._ending])
            raise

    async def _ask(
        self,
        question: Sendable,
        expect: str,
        read: Callable[[dict[str, Any]], T],
        options: dict[str, Any],
        choices: list[str] | None = None,
    ) -> T:
        """Asks until an answer is valid. `Question` declares the other types of the result."""
        content = content_json(question)
        fields: dict[str, Any] = {"content": content, "expect": expect}
        if choices is not None:
            fields["choices"] = choices
        if options:
            fields.update(_fields(options))
        operations = self._operations
        if operations.minor:
            fields["cleanup"] = True
        # Each iteration needs another answer from the user.
        while True:
            # Most questions of a run are replayed, and have no other task to take turns with.
            is_alone = not (operations.tasks or operations.ended)
            got = (is_alone and operations.transcript.answer(fields)) or await self._wait(
                "ask", fields
            )
            if got["status"] == "received":
                return cast(T, Signal(got["name"], got.get("value")))
            if got["status"] != "answered":
                raise NoAnswerError(got["status"])
            if not options:
                return read(got)
            verdict = await self._verdict(read(got), got["value"], options)
            if "value" in verdict:
                return cast(T, verdict["value"])
            if "attempts" in fields:
                fields["attempts"] -= 1
                if fields["attempts"] < 1:
                    raise NoAnswerError("exhausted")
            text = verdict["objection"] or options.get("otherwise")
            objection = present(text=text, buttons=content.get("buttons"))
            fields["content"] = objection if text else content

    async def _verdict(self, value: Any, raw: Any, options: dict[str, Any]) -> Any:
        """Returns the answer's `value`, or an `objection`."""
        if options.get("check"):
            objection = await self._record(raw, lambda _: options["check"](value))
            if not isinstance(objection, (str, type(None))):
                raise TypeError(f"check returned {objection!r}: return an error text or None")
            if objection:
                return {"objection": objection}
        if options.get("parse"):
            return await self._record(["parse", raw], lambda _: _parse(options["parse"], value))
        return {"value": value}

    async def _record(self, raw: Any, judge: Callable[[str], Any]) -> Any:
        """Records a verdict, so that an accepted answer stays accepted in later runs."""
        # The name depends on the answer, so a verdict never applies to a different answer.
        begin = {"name": f"check-{hashlib.sha256(encode(raw)).hexdigest()[:16]}"}
        return await Once(self._operations, judge, begin, self._declared, has_effect=False).run()


async def _parse(parse: Callable[[Any], Any], answer: Any) -> dict[str, Any]:
    try:
        value = parse(answer)
        return {"value": await value if inspect.isawaitable(value) else value}
    except (ValueError, InvalidOperation) as error:
        # The texts of other errors are not written for users.
        return {"objection": str(error) if isinstance(error, InvalidAnswerError) else None}


def _fields(options: dict[str, Any]) -> dict[str, Any]:
    for name in options.keys() - OPTIONS:
        raise TypeError(f"unknown option {name!r}: use one of {', '.join(sorted(OPTIONS))}")
    return present(
        attempts=options.get("attempts"),
        timeout_ms=milliseconds(options.get("timeout")),
        otherwise=options.get("otherwise"),
        id=options.get("id"),
        about=about_json(options.get("about")),
        formerly=_listed(options.get("formerly")),
        or_signals=_listed(options.get("or_signal")),
    )


def _listed(names: Names | None) -> list[str] | None:
    return [names] if isinstance(names, str) else list(names or ()) or None


def _part(name: str) -> Callable[[dict[str, Any]], Any]:
    return lambda got: getattr(message_from({**got["message"], name: got["value"]}), name)
