"""The ASGI application: it verifies a node's request, runs the handler and maps its outcome."""

from __future__ import annotations

import asyncio
import hashlib
import json
import math
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from . import _signature, _tasks
from ._diagnosis import outage_of, place_of
from ._exceptions import ERROR_CHARACTERS_MAX, describe, leaves, may_retry
from ._json import encode, present
from ._operations import Connections, Mismatch, Operations, log
from ._secret import Secret
from .errors import NoRetry, OperationError, RetryAfter, UnstorableResult

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
Run = Callable[[], Awaitable[dict[str, Any]]]

VERSION = 1
BODY_BYTES_MAX = 32 << 20


class Failure(Exception):
    """An error response."""

    def __init__(
        self,
        status: int,
        message: str,
        retry: bool = True,
        code: str | None = None,
        details: dict[str, Any] | None = None,
        **headers: str,
    ) -> None:
        self.status, self.headers = status, headers
        self.body = encode(
            {"error": present(message=message, retry=retry, code=code, **(details or {}))}
        )


class App:
    """Serves one bot on every path."""

    def __init__(
        self,
        manifest: dict[str, Any],
        handle: Callable[[dict[str, Any], Operations], Run],
        secret: Secret | None,
    ) -> None:
        self.secret = secret
        self.is_loopback = False
        """Whether the server is known to listen only on loopback, and so needs no secret."""
        self.is_draining = False
        self.fetched: str | None = None
        """The revision of the last manifest that a node has requested."""
        self._connections = Connections()
        self._loop: asyncio.AbstractEventLoop | None = None
        self.load(manifest, handle)

    def load(
        self, manifest: dict[str, Any], handle: Callable[[dict[str, Any], Operations], Run]
    ) -> None:
        """Sets the bot that handles the next turns."""
        self._handle = handle
        revision = hashlib.sha256(encode(manifest)).hexdigest()[:16]
        self._manifest = encode({"botmesh": VERSION, "revision": revision, **manifest})
        self.revision = revision

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await receive()
            await send({"type": "lifespan.startup.complete"})
            await receive()
            self._connections.close()
            return await send({"type": "lifespan.shutdown.complete"})
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})
        headers = {"content_type": "application/json", "botmesh_revision": self.revision}
        try:
            status, body = 200, await self._serve(scope, receive)
        except Failure as failure:
            status, body = failure.status, failure.body
            headers.update(failure.headers)
        headers["content_length"] = str(len(body))
        if self.is_draining:
            headers["connection"] = "close"
        pairs = [(name.replace("_", "-").encode(), text.encode()) for name, text in headers.items()]
        await send({"type": "http.response.start", "status": status, "headers": pairs})
        await send({"type": "http.response.body", "body": body})

    async def _serve(self, scope: Scope, receive: Receive) -> bytes:
        if scope["method"] not in ("GET", "POST"):
            raise Failure(405, "unsupported method: use GET or POST", allow="GET, POST")
        body = await _read_body(receive)
        headers = {
            name.decode("latin-1"): text.decode("latin-1") for name, text in scope["headers"]
        }
        if fault := self._authentication_fault(headers, body):
            raise Failure(401, fault)
        if self.is_draining:
            raise Failure(503, "the handler is shutting down")
        if scope["method"] == "GET":
            self.fetched = self.revision
            return self._manifest
        return await self._turn(body, headers.get("traceparent"), receive)

    def _authentication_fault(self, headers: dict[str, str], body: bytes) -> str | None:
        if self.secret:
            return _signature.fault(self.secret.keys(), headers, body)
        # A web page can reach a loopback port too, but its browser then sends `Origin`.
        if self.is_loopback and "origin" not in headers:
            return None
        return "the handler has no secret: set BOTMESH_HANDLER_SECRET for it and for the nodes"

    async def _turn(self, body: bytes, traceparent: str | None, receive: Receive) -> bytes:
        if self._loop is not asyncio.get_running_loop():
            self._loop, self._connections = asyncio.get_running_loop(), Connections()
            _tasks.name_tasks(self._loop)
        try:
            request = json.loads(body)
            if request["version"] != VERSION:
                version = request["version"]
                raise Failure(400, f"unsupported protocol version {version!r}: upgrade botmesh")
            request["traceparent"] = traceparent
            operations = Operations(self._connections, request)
            run = self._handle(request, operations)
        except KeyError as error:
            raise Failure(400, f"invalid request: the field {error} is missing") from None
        except (ValueError, TypeError, AttributeError, IndexError, RecursionError) as error:
            raise Failure(400, f"invalid request: {error}") from None

        handler = asyncio.ensure_future(_outcome(run, operations))
        disconnected = asyncio.ensure_future(receive())
        try:
            await asyncio.wait((handler, disconnected), return_when=asyncio.FIRST_COMPLETED)
        finally:
            # Another node may already be running this turn, so the handler must not continue.
            operations.end("the turn is over")
            disconnected.cancel()
            handler.cancel()
        if not handler.done():
            await asyncio.wait((handler,))
        outcome = Failure(500, "the turn is over") if handler.cancelled() else handler.result()
        if isinstance(outcome, Failure):
            raise outcome
        return outcome


async def _outcome(run: Run, operations: Operations) -> bytes | Failure:
    operations.start()
    try:
        response = encode(await run())
    except BaseException as error:
        # Libraries such as argparse raise SystemExit, which must not end other chats' turns.
        if isinstance(error, KeyboardInterrupt):
            raise
        if not operations.ended:
            return _failure_of(error, operations)
        if isinstance(operations.outcome, Exception):
            operations.outcome.__traceback__ = error.__traceback__
    else:
        if not operations.ended:
            operations.has_returned = True
            return response
    if isinstance(operations.outcome, Exception):
        return _failure_of(operations.outcome, operations)
    if operations.outcome is not None:
        return operations.outcome
    # A deploy check interrupts the handler at its first new operation.
    report = log.debug if operations.is_deploy_check else log.warning
    report("the handler for %s was interrupted: %s", operations.chat_hash, operations.ended)
    return Failure(500, str(operations.ended))


def _failure_of(error: BaseException, operations: Operations) -> Failure:
    if outage := outage_of(error, operations.outages):
        # The node logs the outage, and limits the rate of those lines.
        message = str(outage)[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        return Failure(500, message, code="service_down", details={"service": str(outage.service)})
    first, chat_hash = leaves(error)[0], operations.chat_hash
    if isinstance(first, RetryAfter):
        return Failure(429, str(first), retry_after=str(math.ceil(first.seconds)))
    if isinstance(first, Mismatch):
        # The node replays a held conversation many times, and a traceback would add nothing.
        log.error("the handler for %s failed: %s", chat_hash, first)
    else:
        log.error("the handler for %s failed", chat_hash, exc_info=error)
    if isinstance(first, OperationError) and first._lost_class:
        first = Mismatch(
            f"cannot rebuild the recorded exception {first._lost_class}: list its class in "
            "`errors=`, or also catch OperationError"
        )
    if isinstance(first, Mismatch):
        # During a deployment, the next attempt can reach a process that has the conversation.
        return Failure(500, str(first), first.code == "unknown_conversation", first.code)
    retry = may_retry(first) and not isinstance(first, (NoRetry, UnstorableResult))
    return Failure(500, describe(first), retry, details={"place": place_of(first)})


async def _read_body(receive: Receive) -> bytes:
    body = bytearray()
    while True:
        event = await receive()
        if event["type"] != "http.request":
            raise Failure(400, "the request ended before its body")
        body += event.get("body", b"")
        if len(body) > BODY_BYTES_MAX:
            raise Failure(413, "the request is larger than 32 MiB", connection="close")
        if not event.get("more_body"):
            return bytes(body)
