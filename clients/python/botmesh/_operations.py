"""The connection of one running handler to its node.

The node accepts one operation at a time, and almost none inside a recorded call. Concurrent tasks
of a handler therefore take turns here. Once a turn has ended, every further operation raises
`TurnEnded`, so a handler that swallows the exception still cannot commit anything.
"""

from __future__ import annotations

import asyncio
import hashlib
import inspect
import json
import logging
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import Any, NoReturn, TypeVar
from urllib.parse import quote, urlsplit

from . import _tasks
from ._diagnosis import outage_of
from ._http import Answer, Broken, Node
from ._json import encode
from ._transcript import Transcript, tag_of
from .errors import ConversationEnded, NoRetry, OperationError, TooLongError

T = TypeVar("T")

# The node enforces the handler's time limit and then disconnects, which cancels the handler. This
# limit applies only if that disconnection is lost.
TIMEOUT_SECONDS = 3600
NODES_MAX = 64
ALLOWED_IN_CALLS = ("is_stopped", "typing", "history")
WAITS = ("ask", "sleep", "wait_for")
UNRECORDED = ("typing", "once_end", "stream_delta", "stream_end")

log = logging.getLogger("botmesh")


class Call:
    """A sequence of operations that the handler's other tasks must not interrupt."""

    def __init__(self, operations: Operations) -> None:
        self.operations: Operations | None = operations
        self.is_running = False
        """Whether the author's function is running."""
        self.canceled: asyncio.CancelledError | None = None
        """A cancellation that is postponed, because the node's record has to agree with it."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Marks the block as the author's function, which a cancellation interrupts."""
        canceled, self.canceled = self.canceled, None
        if canceled:
            raise canceled
        self.is_running = True
        try:
            yield
        finally:
            self.is_running = False


_in_call: ContextVar[Call | None] = ContextVar("botmesh_in_call", default=None)


class TurnEnded(BaseException):
    """Unwinds a handler whose turn is suspended or lost. `except Exception` does not catch it."""


class Mismatch(NoRetry):
    """The code no longer fits the stored conversation. `code` is the protocol's error code."""

    def __init__(self, message: str, code: str = "mismatch") -> None:
        self.code = code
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

    def __init__(self, connections: Connections, request: dict[str, Any]) -> None:
        url, token = request["turn"]["url"], request["turn"]["token"]
        if not (url + token).isprintable():
            raise ValueError("turn.url or turn.token contains a control character")
        self.minor: int = request.get("minor", 0)
        """The node's minor protocol version."""
        self.is_deploy_check = bool((request.get("conversation") or {}).get("deploy_check"))
        self.transcript = Transcript(request)
        self.ended: str | None = None
        self.outcome: bytes | Exception | None = None
        """The response or error of a turn that has ended, which overrides the handler's."""
        self.has_returned = False
        self.outages: tuple[type[Exception], ...] = ()
        """The exception classes that the author has declared as outages."""
        self.failures = 0
        """The number of calls that have failed in this run, including replayed ones."""
        self.waits: list[Any] = []
        """The questions and waits that may not have been awaited yet."""
        self.root: asyncio.Task[Any] | None = None
        self.tasks: set[asyncio.Future[Any]] = set()
        """The running tasks that the handler has created."""
        self._connections, self._url, self._chat = connections, url, request["chat"]
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self._wire, self._lock = asyncio.Lock(), asyncio.Lock()

    @property
    def chat_hash(self) -> str:
        """Returns the hash by which a node's log identifies the chat."""
        return "#" + hashlib.sha256(str(self._chat).encode(errors="replace")).hexdigest()[:8]

    def start(self) -> None:
        """Makes the current task the handler's root task."""
        self.root = asyncio.current_task()
        _tasks.lane.set(_tasks.Lane("0", self.tasks))

    def end(self, message: str, outcome: bytes | Exception | None = None) -> None:
        """Ends the turn. The first reason is kept."""
        if not self.ended:
            self.ended, self.outcome = message, outcome

    def fail(self, error: Exception) -> NoReturn:
        """Fails the turn with an error that the handler cannot swallow."""
        self.end(str(error), error)
        raise TurnEnded(self.ended)

    def end_if_outage(self, error: BaseException) -> None:
        """Ends the turn if a call has met an outage, so that the call is not recorded as failed."""
        if outage := outage_of(error, self.outages):
            self.end(f"the service {outage.service!r} is down", outage)
            raise TurnEnded(self.ended)

    def report_late(self, op: str) -> None:
        """Logs an operation that the handler did not wait for."""
        advice = "await every call and task before the handler returns"
        log.error("ignored a late `%s` of the handler for %s: %s", op, self.chat_hash, advice)

    async def check_awaited(self) -> None:
        """Fails the turn if the handler has called a question's method without awaiting it."""
        self.waits = waits = [code for code in self.waits if _is_new(code)]
        if waits and self.tasks:
            waits = waits.copy()
            await _tasks.let_others_run()
        for code in filter(_is_new, waits):
            if not self.ended:
                code.close()
                self.fail(NoRetry(f"`c.{code.__name__}(..)` was never awaited: add `await`"))

    async def send(self, op: str, **fields: Any) -> Any:
        """Runs an operation, and returns its result."""
        if call := self._open_call():
            return await self._run(op, fields, call)
        # Without other tasks, nothing can overtake a wait.
        if op in ALLOWED_IN_CALLS or (op in WAITS and not self.tasks and not self._lock.locked()):
            return await self._run(op, fields, None)
        async with self._lock:
            if self.waits and op not in WAITS:
                await self.check_awaited()
            return await self._run(op, fields, None)

    async def download(self, message_id: str, bytes_max: int | None) -> bytes:
        """Returns the file of a message."""
        path = f"/files/{quote(message_id, safe='')}"
        if bytes_max is not None:
            path += f"?bytes_max={bytes_max:d}"
        return (await self._request("download", "GET", path, b"", None)).body

    @asynccontextmanager
    async def recorded_call(self, *, has_effect: bool = True) -> AsyncIterator[Call]:
        """Makes the operations of the handler's other tasks wait until the block has ended."""
        if self._open_call():
            advice = "once, stream and update cannot be nested: call one after the other"
            raise OperationError("the recorded call", "invalid", advice, retry=False)
        call = Call(self)
        try:
            await self._lock.acquire()
        except asyncio.CancelledError as canceled:
            if self.ended or not await self.has_timed_out():
                raise
            # Without a record of the timeout, a replay would make the call.
            call.canceled = canceled
            await self._lock.acquire()
        # A replay skips the tasks that the call creates, so they must not be counted.
        outside, lane = _in_call.set(call), _tasks.lane.set(None)
        try:
            if self.waits and has_effect:
                await self.check_awaited()
            yield call
        finally:
            call.operations = None
            _in_call.reset(outside)
            _tasks.lane.reset(lane)
            self._lock.release()
            # A recorded outcome beats a timeout that expired while the node was responding.
            if call.canceled and not await self.has_timed_out():
                raise call.canceled

    async def has_timed_out(self) -> bool:
        """Returns whether an asyncio timeout has canceled the current task."""
        return any(race.has_expired for race in await _tasks.races(self.root))

    def _open_call(self) -> Call | None:
        call = _in_call.get()
        return call if call and call.operations is self else None

    async def _run(self, op: str, fields: dict[str, Any], call: Call | None) -> Any:
        transcript = self.transcript
        if self.ended:
            # A handler that swallows the exception in a loop must not block other chats.
            await asyncio.sleep(0)
            raise self._interruption(op)
        if op == "typing" and transcript.is_replaying:
            return None
        may_defer = fields.pop("may_defer", False)
        if transcript.is_enabled and op not in UNRECORDED and not (call and call.is_running):
            tag = tag_of(op, fields)
            if response := transcript.recall(tag):
                if self.tasks:
                    # Concurrent tasks must take turns in the same order as in the first run.
                    await self._complete(_tasks.let_others_run(), call)
                if "error" in response:
                    raise _error_of(op, response["error"])
                return response["result"]
            fields["tag"] = tag
        if transcript.used:
            fields["replayed"] = transcript.used
        if may_defer:
            fields["may_defer"] = True
        fields["op"] = op
        body = encode(fields)
        if op in WAITS and not call:
            await self._reject_races(op)
            # With other tasks, the handler might not return, and the question would not be sent.
            if op == "ask" and transcript.is_caught_up and not self.tasks:
                self.end("the conversation waits for an answer", b'{"wait":%b}' % body)
                raise self._interruption(op)
        return json.loads((await self._request(op, "POST", "", body, call)).body)["result"]

    async def _reject_races(self, op: str) -> None:
        for race in await _tasks.races(self.root):
            self.fail(
                NoRetry(
                    f"{race.name} cannot interrupt `c.{op}`, because the function does not run "
                    "while it waits: pass `timeout=` to the question or to `c.wait_for`, and "
                    "`or_signal=` to a question that a signal can end"
                )
            )

    def _interruption(self, op: str) -> BaseException:
        if not self.has_returned:
            return TurnEnded(self.ended)
        self.report_late(op)
        # A cancellation ends only the late task, even in a task group.
        return asyncio.CancelledError()

    async def _complete(self, code: Coroutine[Any, Any, T], call: Call | None) -> T:
        # A canceled caller must not let the next operation overtake the one in flight.
        task = asyncio.Task(code)
        while True:
            try:
                return await asyncio.shield(task)
            except asyncio.CancelledError as canceled:
                if call is None or call.is_running or self.ended or task.cancelled():
                    raise
                call.canceled = canceled

    async def _request(
        self, op: str, method: str, path: str, body: bytes, call: Call | None
    ) -> Answer:
        result = await self._complete(self._exchange(op, method, path, body), call)
        if isinstance(result, Answer):
            return result
        raise result or self._interruption(op)

    async def _exchange(
        self, op: str, method: str, path: str, body: bytes
    ) -> Answer | BaseException | None:
        """Returns `None` if the turn has ended."""
        _tasks.lane.set(None)
        async with self._wire:
            if self.ended:
                return None
            node, base = self._connections.to(self._url)
            # A timer is cheaper than `asyncio.wait_for`, which would start another task.
            task: Any = asyncio.current_task()
            timer = task.get_loop().call_later(TIMEOUT_SECONDS, task.cancel)
            try:
                answer = await node.ask(method, base + path, self._headers, body, None)
            except Broken as error:
                # The operation may have taken effect, so only a new attempt can continue safely.
                self.end(f"{op} got no response ({error}): check the node and `handler_turn_url`")
                return None
            finally:
                timer.cancel()
            if answer.status == 200:
                return answer
            try:
                failure = _error_of(op, json.loads(answer.body)["error"])
            except (ValueError, TypeError, KeyError):
                message = f"HTTP status {answer.status}: check `handler_turn_url`"
                failure = OperationError(op, "unexpected", message)
            code = failure.code if isinstance(failure, OperationError) else "failed"
            if code == "suspended":
                self.end(str(failure), b"{}")
            elif code == "expired":
                self.end(
                    f"the turn expired at `{op}`: the conversation has changed, the turn was "
                    "lost, or `handler_turn_url` leads to another node"
                )
            elif code != "failed" and op != "download":
                # A rejected operation has no entry, so a replay would give it the next one's.
                self.transcript.is_enabled = False
            return None if self.ended else failure


def _is_new(code: Any) -> bool:
    return inspect.getcoroutinestate(code) == inspect.CORO_CREATED


def _error_of(op: str, error: dict[str, Any]) -> OperationError | ConversationEnded:
    code, message = error["code"], error["message"]
    if code in ("canceled", "timed_out"):
        return ConversationEnded(code)
    kind = TooLongError if error.get("too_long") else OperationError
    field = error.get("field")
    # Another attempt cannot store a rejected value either.
    failure = kind(op, code, message, field, error.get("retry", field not in ("value", "data")))
    failure._response = error
    return failure
