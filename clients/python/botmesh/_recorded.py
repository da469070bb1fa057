"""Recorded calls and streamed answers. The node stores the results; this module runs the code."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import AsyncIterable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ._json import encode
from ._operations import Operations
from .errors import NoRetry, OperationError

POLL_SECONDS = 0.25
PIECES_MAX = 1024
ERROR_CHARACTERS_MAX = 2000


@dataclass(frozen=True)
class Streamed:
    """The result of a streamed answer. `data` is `None` if the user stopped the answer."""

    text: str
    data: Any
    stopped: bool


def describe(error: BaseException) -> str:
    """Returns an exception's type and message, for the node's log and dead letters."""
    text = f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_MAX]
    return text.encode(errors="replace").decode()


def _as_recorded(name: str, value: Any) -> Any:
    """Returns the value as a later run reads it, so that all runs behave the same."""
    try:
        return json.loads(encode(value), object_hook=lambda fields: dict(sorted(fields.items())))
    except (TypeError, ValueError) as error:
        raise NoRetry(f"cannot record the result of {name!r}: {error}. Return JSON data") from error


async def once(
    operations: Operations, call: Callable[[str], Any], begin: dict[str, Any], unknown: Any = None
) -> Any:
    """Returns the recorded result, or makes the call and records its result."""
    async with operations.recorded_call():
        begun = await operations.send("once_begin", **begin)
        if begun["status"] != "run":
            return unknown if begun["status"] == "unknown" else begun.get("value")
        try:
            value = call(begun["key"])
            value = _as_recorded(
                begin["name"], await value if inspect.isawaitable(value) else value
            )
        except (Exception, asyncio.CancelledError) as error:
            await operations.send("once_end", error=describe(error))
            raise
        await operations.send("once_end", value=value)
        return value


async def stream(
    operations: Operations,
    source: Callable[[str], AsyncIterable[str]],
    data: Callable[[], Any] | None,
    begin: dict[str, Any],
) -> Streamed:
    """Returns the recorded answer, or streams the source and records the answer."""
    async with operations.recorded_call():
        result = await operations.send("stream_begin", **begin)
        if result["status"] == "run":
            end = {}
            try:
                stopped = await _forward(operations, source, result["key"])
                if data and not stopped:
                    end["data"] = _as_recorded(begin["name"], data())
            except (Exception, asyncio.CancelledError) as error:
                # This fails if the node has already ended the stream. The first error matters.
                with suppress(OperationError):
                    await operations.send("stream_end", error=describe(error))
                raise
            result = await operations.send("stream_end", **end)
        return Streamed(result["text"], result.get("data"), result["stopped"])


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
