"""Recorded calls and streamed answers. The node stores the results; this module runs the code."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import AsyncIterable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, NoReturn

from . import _exceptions, _tasks
from ._exceptions import Declared, describe
from ._json import UnstorableError, encode
from ._operations import Call, Mismatch, Operations
from ._typed import pack, unpack
from .errors import OperationError, UnstorableResult

POLL_SECONDS = 0.25
PIECES_MAX = 1024
DEFER_SECONDS = 0.05
DEFERRALS_MAX = 40
# How much later than in the first run a replay can cancel a call.
CANCEL_GRACE_SECONDS = 1


@dataclass(frozen=True)
class Streamed:
    """The result of a streamed answer. `data` is `None` if the user stopped the answer."""

    text: str
    data: Any
    stopped: bool


@dataclass
class Once:
    """One recorded call. `begin` has the fields of `once_begin`."""

    operations: Operations
    function: Callable[[str], Any]
    begin: dict[str, Any]
    declared: Declared
    returns: Any = None
    unknown: Any = None
    has_effect: bool = True
    lane: _tasks.Lane | None = field(default_factory=_tasks.lane.get)

    async def run(self) -> Any:
        """Returns the recorded result, or makes the call and records its result."""
        try:
            return await self._run(self.operations.failures)
        except (Exception, asyncio.CancelledError):
            self.operations.failures += 1
            raise

    async def _run(self, known_failures: int) -> Any:
        operations, lane, started, deferrals = self.operations, self.lane, monotonic(), 0
        if operations.minor and lane:
            self.begin["lane"] = lane.name
        canceled = None
        while True:
            may_defer = bool(operations.minor and operations.tasks and deferrals < DEFERRALS_MAX)
            async with operations.recorded_call(has_effect=self.has_effect) as call:
                if operations.minor and lane and (siblings := lane.siblings(self.begin["name"])):
                    self.begin["siblings"] = siblings
                call.canceled = call.canceled or canceled
                if operations.minor and 0 < known_failures == operations.failures:
                    self.begin["after_failure"] = True
                try:
                    begun = await operations.send("once_begin", **self.begin, may_defer=may_defer)
                except OperationError as failure:
                    self._note_failure()
                    replayed = await self._replay_failure(failure, call)
                    raise replayed from replayed.__cause__
                if begun["status"] == "run":
                    return await self._store(await self._perform(begun["key"], call, started))
                if begun["status"] == "unknown":
                    return self.unknown
                if begun["status"] != "deferred":
                    return _restore(operations, self.begin, begun.get("value"), self.returns)
            canceled, deferrals = call.canceled, deferrals + 1
            await asyncio.sleep(DEFER_SECONDS)

    async def _perform(self, key: str, call: Call, started: float) -> Any:
        try:
            with call.running():
                value = self.function(key)
                return await value if inspect.isawaitable(value) else value
        except asyncio.CancelledError as error:
            is_timeout = await self.operations.has_timed_out()
            data = {"canceled_after": round(monotonic() - started, 3), "is_timeout": is_timeout}
            await self._end_with(describe(error), error_data=data, exact=is_timeout)
            raise
        except Exception as error:
            self.operations.end_if_outage(error)
            fields, rebuilt = _exceptions.record(error, self.declared)
            await self._end_with(describe(error), **fields)
            raise rebuilt from error.__cause__

    async def _store(self, value: Any) -> Any:
        """Returns the value as a later run reads it, so that all runs behave the same."""
        try:
            data = json.loads(encode(pack(value, "result", self.returns is not None)))
            value = unpack(data, "result", self.returns)
        except Exception as error:
            await self._reject(error)
        try:
            await self.operations.send("once_end", value=data)
        except OperationError as error:
            if error._response.get("effect") == "complete":
                raise UnstorableResult(error._response["message"]) from None
            if error.code in ("invalid", "too_large"):
                await self._reject(error)
            raise
        return value

    async def _reject(self, error: Exception) -> NoReturn:
        message = f"cannot record the result of {self.begin['name']!r}: {error}"
        with suppress(OperationError):
            await self._end_with(message, error_data={}, exact=True, effect="complete")
        raise UnstorableResult(message) from error

    def _note_failure(self) -> None:
        if self.lane:
            self.lane.failed.append((self.begin["name"], tuple(self.lane.ancestry)))

    async def _end_with(self, message: str, **fields: Any) -> None:
        self._note_failure()
        supported = fields if self.operations.minor else {}
        await self.operations.send("once_end", error=message, **supported)

    async def _replay_failure(self, failure: OperationError, call: Call) -> BaseException:
        if failure._response.get("effect") == "complete":
            return UnstorableResult(failure._response["message"])
        data = failure._response.get("error_data")
        if isinstance(data, dict) and "canceled_after" in data:
            # The code that canceled the call does so again. Its only timeout can expire early.
            with call.running():
                races = await _tasks.races(self.operations.root)
                timeouts = [race.expire for race in races if race.expire]
                if len(timeouts) == 1 and data.get("is_timeout"):
                    timeouts[0]()
                await asyncio.sleep(data["canceled_after"] + CANCEL_GRACE_SECONDS)
        return _exceptions.rebuild(failure, self.declared)


def _restore(operations: Operations, begin: dict[str, Any], data: Any, returns: Any = None) -> Any:
    try:
        return unpack(data, "result", returns)
    except UnstorableError as error:
        # The handler would mistake an exception for a failure of the call.
        operations.fail(Mismatch(f"cannot read the recorded call {begin['name']!r}: {error}"))


class _Stream(Once):
    """A call whose function returns the fields of `stream_end`."""

    async def answer(self) -> Any:
        """Returns the node's record of the answer."""
        started = monotonic()
        async with self.operations.recorded_call() as call:
            try:
                begun = await self.operations.send("stream_begin", **self.begin)
            except OperationError as failure:
                replayed = await self._replay_failure(failure, call)
                raise replayed from replayed.__cause__
            if begun["status"] != "run":
                return begun
            end = await self._perform(begun["key"], call, started)
            return await self.operations.send("stream_end", **end)

    async def _end_with(self, message: str, **fields: Any) -> None:
        fields.pop("effect", None)
        supported = fields if self.operations.minor else {}
        # This fails if the node has already ended the stream. The first error matters.
        with suppress(OperationError):
            await self.operations.send("stream_end", error=message, **supported)


async def stream(
    operations: Operations,
    source: Callable[[str], AsyncIterable[str]],
    data: Callable[[], Any] | None,
    begin: dict[str, Any],
    declared: Declared,
) -> Streamed:
    """Returns the recorded answer, or streams the source and records the answer."""

    async def generate(key: str) -> dict[str, Any]:
        if await _forward(operations, source, key) or not data:
            return {}
        packed = pack(data(), "data")
        unpack(packed, "data")
        return {"data": packed}

    result = await _Stream(operations, generate, begin, Declared(declared.errors)).answer()
    recorded = _restore(operations, begin, result.get("data"))
    return Streamed(result["text"], recorded, result["stopped"])


async def _forward(
    operations: Operations, source: Callable[[str], AsyncIterable[str]], key: str
) -> bool:
    """Sends the source's text to the node, and returns whether the user stopped the answer."""
    pieces: asyncio.Queue[str] = asyncio.Queue(PIECES_MAX)
    changed = asyncio.Event()
    reader = asyncio.ensure_future(_read(source(key), pieces, changed))
    reader.add_done_callback(lambda _: changed.set())
    try:
        while not (reader.done() and pieces.empty()):
            with suppress(asyncio.TimeoutError):
                if pieces.empty():
                    changed.clear()
                    await asyncio.wait_for(changed.wait(), POLL_SECONDS)
            if not pieces.empty():
                text = "".join(pieces.get_nowait() for _ in range(pieces.qsize()))
                sent = await operations.send("stream_delta", text=text)
            elif reader.done():
                break
            else:
                sent = await operations.send("stream_delta", text="", poll=True)
            if sent["stopped"]:
                return True
        await reader
        return False
    finally:
        reader.cancel()
        await asyncio.gather(reader, return_exceptions=True)


async def _read(
    source: AsyncIterable[str], pieces: asyncio.Queue[str], changed: asyncio.Event
) -> None:
    try:
        async for piece in source:
            if not isinstance(piece, str):
                raise TypeError(f"a stream yielded {type(piece).__name__}: yield only str")
            await pieces.put(piece)
            changed.set()
    finally:
        if inspect.isasyncgen(source):
            await source.aclose()
