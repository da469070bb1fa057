"""The connection of one running handler to its node.

The node accepts one operation at a time, and almost none inside a recorded call. Concurrent tasks
of a handler therefore take turns here. Once a turn has ended, every further operation raises
`TurnEnded`, so a handler that swallows the exception still cannot commit anything.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any
from urllib.parse import quote, urlsplit

from ._http import Answer, Broken, Node
from ._json import encode
from .errors import OperationError

# The node enforces the handler's time limit and then disconnects, which cancels the handler. This
# limit applies only if that disconnection is lost.
TIMEOUT_SECONDS = 3600
NODES_MAX = 64
ALLOWED_IN_CALLS = ("is_stopped", "typing", "history")

_in_call: ContextVar[Operations | None] = ContextVar("botmesh_in_call", default=None)


class TurnEnded(BaseException):
    """Unwinds a handler whose turn is suspended or lost. `except Exception` does not catch it."""

    def __init__(self, message: str, suspended: bool = False) -> None:
        self.suspended = suspended
        super().__init__(message)


class Connections:
    """The idle connections to the nodes, for one event loop."""

    def __init__(self) -> None:
        self._nodes: dict[str, Node] = {}

    def to(self, url: str) -> tuple[Node, str]:
        """Returns the node and the path of a turn URL."""
        parts = urlsplit(url)
        origin = f"{parts.scheme}://{parts.netloc}"
        if origin not in self._nodes:
            if len(self._nodes) >= NODES_MAX:
                self.close()
            self._nodes[origin] = Node(origin, None)
        return self._nodes[origin], parts.path

    def close(self) -> None:
        """Closes the idle connections."""
        while self._nodes:
            self._nodes.popitem()[1].close()


class Operations:
    """Sends the operations of one turn."""

    def __init__(self, connections: Connections, url: str, token: str) -> None:
        if not (url + token).isprintable():
            raise ValueError("turn.url or turn.token contains a control character")
        self.ended: TurnEnded | None = None
        self._connections, self._url = connections, url
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self._wire, self._call = asyncio.Lock(), asyncio.Lock()

    def end(self, message: str, suspended: bool = False) -> None:
        """Ends the turn. The first reason is kept."""
        self.ended = self.ended or TurnEnded(message, suspended)

    async def send(self, op: str, **fields: Any) -> Any:
        """Runs an operation, and returns its result."""
        body = encode({"op": op, **fields})
        if op in ALLOWED_IN_CALLS or _in_call.get() is self:
            answer = await self._request(op, "POST", "", body)
        else:
            async with self._call:
                answer = await self._request(op, "POST", "", body)
        return json.loads(answer.body)["result"]

    async def download(self, message_id: str, bytes_max: int | None) -> bytes:
        """Returns the file of a message."""
        path = f"/files/{quote(message_id, safe='')}"
        if bytes_max is not None:
            path += f"?bytes_max={bytes_max:d}"
        return (await self._request("download", "GET", path, b"")).body

    @asynccontextmanager
    async def recorded_call(self) -> AsyncIterator[None]:
        """Makes the operations of the handler's other tasks wait until the block has ended."""
        if _in_call.get() is self:
            advice = "once and stream cannot be nested: call one after the other"
            raise OperationError("the recorded call", "invalid", advice, retry=False)
        async with self._call:
            outside = _in_call.set(self)
            try:
                yield
            finally:
                _in_call.reset(outside)

    async def _request(self, op: str, method: str, path: str, body: bytes) -> Answer:
        # A canceled caller must not let the next operation overtake the one in flight.
        result = await asyncio.shield(self._exchange(op, method, path, body))
        if isinstance(result, BaseException):
            raise result
        return result

    async def _exchange(
        self, op: str, method: str, path: str, body: bytes
    ) -> Answer | BaseException:
        async with self._wire:
            if self.ended:
                return self.ended
            node, base = self._connections.to(self._url)
            try:
                answer = await node.ask(method, base + path, self._headers, body, TIMEOUT_SECONDS)
            except Broken as error:
                # The operation may have taken effect, so only a new attempt can continue safely.
                self.end(f"{op} got no response ({error}): check the node and `handler_turn_url`")
                return self.ended or error
            if answer.status == 200:
                return answer
            failure = _error_of(op, answer)
            if failure.code in ("suspended", "expired"):
                self.end(str(failure), suspended=failure.code == "suspended")
            return self.ended or failure


def _error_of(op: str, answer: Answer) -> OperationError:
    try:
        error = json.loads(answer.body)["error"]
        code, message = error["code"], error["message"]
        return OperationError(op, code, message, error.get("field"), error.get("retry", True))
    except (ValueError, TypeError, KeyError):
        message = f"HTTP status {answer.status}: check `handler_turn_url`"
        return OperationError(op, "unexpected", message)
