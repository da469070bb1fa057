"""What a client does when the group refuses, falls silent or is left, each checked by itself.

The group is a real one. What it cannot be brought to here, a full table or a lost answer, is done
between it and the client.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Iterator
from contextlib import contextmanager
from typing import Any, Callable, TypeVar
from unittest import mock

from botmesh import (
    CoordinationUnavailableError,
    LeaseLostError,
    Mesh,
    RevisionMismatchError,
    _held,
)
from botmesh._http import Answer, Broken, Node
from botmesh._lease import now

E = TypeVar("E", bound=BaseException)
Send = Callable[[], Awaitable[Answer]]


@contextmanager
def between(rule: Callable[[str, str, Send], Awaitable[Answer]]) -> Iterator[None]:
    """Has `rule` answer the clients; it may send a request on to the group."""
    ask = Node.ask

    async def answer(node: Node, method: str, path: str, *rest: Any) -> Answer:
        return await rule(method, path, lambda: ask(node, method, path, *rest))

    with mock.patch.object(Node, "ask", answer):
        yield


@contextmanager
def answers_lost() -> Iterator[None]:
    """The group does what it is asked, but no answer comes for as long as the client asks."""
    skipped = 0.0

    async def lose(method: str, path: str, send: Send) -> Answer:
        nonlocal skipped
        await send()
        skipped += _held.PATIENCE
        raise Broken("the answer was lost")

    with mock.patch.object(_held, "now", lambda: now() + skipped), between(lose):
        yield


async def fails(kind: type[E], work: Awaitable[Any]) -> E:
    """How it failed."""
    try:
        done = await work
    except kind as error:
        return error
    raise AssertionError(f"no {kind.__name__}, but {done!r}")


async def a_full_group_is_named(mesh: Mesh, other: Mesh, chat: str) -> None:
    """Who waited in vain is told what the group said."""
    body = {"error": "queue_full", "message": "the queue of this key is full"}

    async def refuse(method: str, path: str, send: Send) -> Answer:
        if method == "POST" and path.split("/")[3] in ("turns", "leads", "locks"):
            return Answer(429, {}, json.dumps(body).encode())
        return await send()

    with between(refuse):
        # The second turn waits for the first to get its place.
        waiting = [mesh.turn(chat, wait=1), mesh.turn(chat, wait=1)]
        rights = [mesh.lead(chat, wait=1), mesh.lock(chat, wait=1)]
        for error in await asyncio.gather(*waiting, *rights, return_exceptions=True):
            assert isinstance(error, CoordinationUnavailableError), error
            assert error.reason == "timeout" and body["message"] in str(error), error


async def a_save_goes_only_over_what_was_loaded(mesh: Mesh, other: Mesh, chat: str) -> None:
    """Also where it is repeated after a refusal."""
    mine, theirs = mesh.checkpoint(chat), other.checkpoint(chat)
    await mine.save(5)
    await theirs.load()
    await theirs.save(6)
    for _ in range(2):
        await fails(RevisionMismatchError, mine.save(6))
        await fails(RevisionMismatchError, mine.clear())
    assert await mine.load() == 6
    await mine.save(7)


async def a_save_without_an_answer_is_done_once(mesh: Mesh, other: Mesh, chat: str) -> None:
    """The same one again is known to be done; another value would go over what is not known."""
    mine, theirs = mesh.checkpoint(chat), other.checkpoint(chat)
    assert await mine.load() is None
    with answers_lost():
        await fails(CoordinationUnavailableError, mine.save([1]))
    await fails(RevisionMismatchError, mine.clear())
    await mine.save([1])
    await mine.save([2])
    with answers_lost():
        await fails(CoordinationUnavailableError, mine.save([3]))
    for _ in range(2):
        await fails(RevisionMismatchError, mine.save([4]))
    assert await theirs.load() == [3]
    # What was loaded since is decided anew, also if it is the same.
    with answers_lost():
        await fails(CoordinationUnavailableError, mine.save([3]))
    await theirs.load()
    await theirs.clear()
    assert await mine.load() is None
    await mine.save([3])
    assert await theirs.load() == [3]


async def none_is_a_value(mesh: Mesh, other: Mesh, chat: str) -> None:
    """It is saved as `null`."""
    await mesh.checkpoint(chat).save(None)
    assert await other.checkpoint(chat).load() is None


async def no_error_tells_the_secret(mesh: Mesh, other: Mesh, chat: str) -> None:
    """Not even one that could not be sent."""
    for secret in ("hush hush", "hush\x00", "hüsh"):
        try:
            Mesh("http://127.0.0.1", secret=secret, prefix="checks")
        except ValueError as error:
            assert "sh" not in str(error), error
        else:
            raise AssertionError("it was taken")


async def a_stop_ends_all_waiting(mesh: Mesh, other: Mesh, chat: str) -> None:
    """And the client lives again only when it is started."""
    asked: set[str] = set()
    waits = asyncio.Event()

    async def watch(method: str, path: str, send: Send) -> Answer:
        answer = await send()
        asked.add(path.split("/")[3])
        if asked >= {"turns", "leads", "locks"}:
            waits.set()
        return answer

    async with other.turn(chat), other.lead(chat), other.lock(chat):
        with between(watch):
            rights = [mesh.lead(chat), mesh.lock(chat)]
            waiting = asyncio.gather(mesh.turn(chat), *rights, return_exceptions=True)
            await waits.wait()
            await mesh.stop()
            for error in await waiting:
                assert isinstance(error, LeaseLostError) and error.reason == "stopped", error
    for right in (mesh.turn(chat), mesh.lead(chat), mesh.lock(chat)):
        assert "was stopped" in str(await fails(LeaseLostError, right))
    await mesh.start()
    async with mesh.turn(chat), mesh.lead(chat), mesh.lock(chat):
        pass


CHECKS = [
    a_full_group_is_named,
    a_save_goes_only_over_what_was_loaded,
    a_save_without_an_answer_is_done_once,
    none_is_a_value,
    no_error_tells_the_secret,
    a_stop_ends_all_waiting,
]
