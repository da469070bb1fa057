"""Turns, leader leases and locks that a program holds, and checkpoints."""

from __future__ import annotations

import asyncio
import json
import sys
import uuid
from collections.abc import Awaitable, Coroutine, Generator
from types import TracebackType
from typing import Any, Callable, Generic, TypeVar

from ._http import Answer
from ._lease import Lease, now
from ._nodes import Nodes, escape
from .errors import BotmeshError, LeaseLostError, RefusedError, RevisionMismatchError

H = TypeVar("H", bound="Held")

# How long a call may take that no lease bounds.
PATIENCE = 30.0


def within(seconds: float) -> Callable[[], float]:
    """What is left of a time that begins now."""
    end = now() + seconds
    return lambda: end - now()


class Held:
    """A turn, leader lease or lock that this program holds until it is released or lost.

    If the lease is lost inside an `async with` block, the block is cancelled and raises
    `LeaseLostError`. Blocking code cannot be cancelled, so it should call `assert_held()` before
    each side effect. `fence` is a fencing token: pass it to external systems, so that they can
    reject writes with a lower token than they have already seen.
    """

    def __init__(
        self, key: str, fence: int, lease: Lease, give_back: Callable[[], Awaitable[None]]
    ) -> None:
        self.key, self.fence = key, fence
        self._lease, self._give_back = lease, give_back
        self._released: asyncio.Future[None] | None = None
        self._task: asyncio.Task[Any] | None = None
        self._cancels = 0
        self._interrupted = False
        lease.on_loss.append(self._on_loss)

    def left(self) -> float:
        """Returns the number of seconds for which the lease is guaranteed to remain valid."""
        return self._lease.left()

    def assert_held(self) -> None:
        """Raises `LeaseLostError` if the lease may have ended. Safe to call from any thread."""
        if self._released is not None:
            raise LeaseLostError(self.key, self.fence, "released")
        if not self._lease.left():
            raise LeaseLostError(self.key, self.fence, self._lease.lost or "expired")

    async def release(self) -> None:
        """Releases the turn, leadership or lock. The release continues if this is cancelled."""
        if self._released is None:
            self._leave()
            self._released = asyncio.ensure_future(self._give_back())
        await asyncio.shield(self._released)

    async def __aenter__(self: H) -> H:
        self.assert_held()
        self._task = asyncio.current_task()
        if sys.version_info >= (3, 11) and self._task:
            self._cancels = self._task.cancelling()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        task, self._task = self._task, None
        self._leave()
        if self._lease.left() or self._released is not None:
            return await self.release()
        ours = self._interrupted
        if sys.version_info >= (3, 11) and self._interrupted and task:
            # Somebody else may have cancelled the task as well; that goes on.
            ours = task.uncancel() <= self._cancels
        if (
            error is None
            or isinstance(error, BotmeshError)
            or (ours and isinstance(error, asyncio.CancelledError))
        ):
            raise LeaseLostError(self.key, self.fence, self._lease.lost or "expired") from error

    def _leave(self) -> None:
        if self._on_loss in self._lease.on_loss:
            self._lease.on_loss.remove(self._on_loss)

    def _on_loss(self) -> None:
        # Not at once: the task itself may have looked at the clock, and be about to leave.
        asyncio.get_running_loop().call_soon(self._interrupt)

    def _interrupt(self) -> None:
        if self._task is not None:
            self._interrupted = True
            self._task.cancel()


class Acquiring(Generic[H]):
    """A pending acquisition. Use it with `async with`, or await it and call `release()` later."""

    def __init__(self, acquire: Callable[[], Coroutine[Any, Any, H]]) -> None:
        self._acquire = acquire

    def __await__(self) -> Generator[Any, None, H]:
        return self._acquire().__await__()

    async def __aenter__(self) -> H:
        self._held = await self._acquire()
        return await self._held.__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._held.__aexit__(kind, error, trace)


class Checkpoint:
    """A JSON value that the cluster stores under a chat key.

    Writes use compare-and-set against the last loaded revision. A turn's checkpoint can be written
    only while the turn is held.
    """

    def __init__(self, nodes: Nodes, key: str, turn: Held | None = None) -> None:
        self.key = key
        self._nodes, self._turn = nodes, turn
        self._path = f"/checkpoints/{escape(key)}"
        # Of what was loaded or written here last. A write that fails leaves it: repeated, it must
        # not go over what somebody else has written meanwhile.
        self._loaded = False
        self._revision: str | None = None
        # The last write and its idempotency key, while it is not known whether it was done.
        self._open: tuple[tuple[str, str | None, bytes], str] | None = None

    async def load(self) -> Any:
        """Returns the stored value, or `None` if there is none."""
        value, self._revision = await self._read()
        self._loaded, self._open = True, None
        return value

    async def save(self, value: Any) -> None:
        """Stores the value. Raises `RevisionMismatchError` if it changed since it was loaded.

        It is safe to retry with the same value after an error: the write is applied at most once.
        """
        if not self._loaded:
            await self.load()
        said = await self._write("PUT", json.dumps(value).encode())
        self._revision = f'"{said["revision"]}"'

    async def clear(self) -> None:
        """Deletes the value. Raises `RevisionMismatchError` if it changed since it was loaded."""
        if not self._loaded:
            await self.load()
        if self._revision is not None:
            await self._write("DELETE", b"")
        elif self._open is not None and (await self._read())[1] is not None:
            # By the save that was not answered, or by somebody else.
            why = "the checkpoint changed after it was loaded; reload it and retry"
            raise RevisionMismatchError(self.key, 412, "revision_mismatch", why)
        self._revision = None

    async def _read(self) -> tuple[Any, str | None]:
        try:
            value, answer = await self._ask("GET")
        except RefusedError as refusal:
            if refusal.code != "no_checkpoint":
                raise
            return None, None
        return value, answer.headers["etag"]

    async def _write(self, method: str, body: bytes) -> Any:
        revision, turn = self._revision, self._turn
        headers = {"If-None-Match": "*"} if revision is None else {"If-Match": revision}
        if turn is not None:
            turn.assert_held()
            headers.update({"Botmesh-Fence": str(turn.fence), "Botmesh-Chat": self.key})
        request = method, revision, body
        if self._open is None or self._open[0] != request:
            self._open = request, str(uuid.uuid4())
        headers["Idempotency-Key"] = self._open[1]
        try:
            said, _ = await self._ask(method, body=body, headers=headers)
        except RefusedError:
            self._open = None
            raise
        self._open = None
        return said

    async def _ask(self, method: str, **how: Any) -> tuple[Any, Answer]:
        turn = self._turn
        left = within(PATIENCE) if turn is None else turn.left
        try:
            return await self._nodes.ask(method, self._path, key=self.key, left=left, **how)
        except BotmeshError as error:
            if turn is not None:
                # That the turn is lost says more than what came of it.
                turn.assert_held()
                if isinstance(error, RefusedError) and error.code == "stale_fence":
                    raise LeaseLostError(self.key, turn.fence, "superseded") from error
            raise
