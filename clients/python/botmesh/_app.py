"""The ASGI application: it verifies a node's request, runs the handler and maps its outcome."""

from __future__ import annotations

import asyncio
import hashlib
import json
import logging
import math
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from . import _signature
from ._json import encode
from ._operations import Connections, Operations
from ._recorded import describe
from .errors import NoRetry, OperationError, RetryAfter

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
Run = Callable[[], Awaitable[dict[str, Any]]]

VERSION = 1
BODY_BYTES_MAX = 32 << 20

log = logging.getLogger("botmesh")


class Failure(Exception):
    """An error response."""

    def __init__(self, status: int, message: str, retry: bool = True, **headers: str) -> None:
        self.status, self.headers = status, headers
        self.body = encode({"error": {"message": message, "retry": retry}})


class App:
    """Serves one bot on every path."""

    def __init__(
        self,
        manifest: dict[str, Any],
        handle: Callable[[dict[str, Any], Operations], Run],
        key: bytes | None,
    ) -> None:
        self.key = key
        self.is_loopback = False
        """Whether the server is known to listen only on loopback, and so needs no secret."""
        self.is_draining = False
        self._handle = handle
        self._revision = hashlib.sha256(encode(manifest)).hexdigest()[:16]
        self._manifest = encode({"botmesh": VERSION, "revision": self._revision, **manifest})
        self._connections = Connections()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await receive()
            await send({"type": "lifespan.startup.complete"})
            await receive()
            self._connections.close()
            return await send({"type": "lifespan.shutdown.complete"})
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})
        headers = {"content_type": "application/json", "botmesh_revision": self._revision}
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
            return self._manifest
        return await self._turn(body, headers.get("traceparent"), receive)

    def _authentication_fault(self, headers: dict[str, str], body: bytes) -> str | None:
        if self.key:
            return _signature.fault(self.key, headers, body)
        # A web page can reach a loopback port too, but its browser then sends `Origin`.
        if self.is_loopback and "origin" not in headers:
            return None
        return "the handler has no secret: set BOTMESH_HANDLER_SECRET for it and for the nodes"

    async def _turn(self, body: bytes, traceparent: str | None, receive: Receive) -> bytes:
        if self._loop is not asyncio.get_running_loop():
            self._loop, self._connections = asyncio.get_running_loop(), Connections()
        try:
            request = json.loads(body)
            if request["version"] != VERSION:
                version = request["version"]
                raise Failure(400, f"unsupported protocol version {version!r}: upgrade botmesh")
            request["traceparent"] = traceparent
            turn = request["turn"]
            operations = Operations(self._connections, turn["url"], turn["token"])
            run = self._handle(request, operations)
        except KeyError as error:
            raise Failure(400, f"invalid request: the field {error} is missing") from None
        except (ValueError, TypeError, AttributeError, IndexError, RecursionError) as error:
            raise Failure(400, f"invalid request: {error}") from None

        handler = asyncio.ensure_future(_outcome(run, operations, request["chat"]))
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


async def _outcome(run: Run, operations: Operations, chat: str) -> bytes | Failure:
    try:
        response = encode(await run())
    except BaseException as error:
        # Libraries such as argparse raise SystemExit, which must not end other chats' turns.
        if isinstance(error, KeyboardInterrupt):
            raise
        if not operations.ended:
            return _failure_of(error, chat)
    else:
        if not operations.ended:
            return response
    if operations.ended.suspended:
        return b"{}"
    log.warning("the handler for %s was interrupted: %s", _hidden(chat), operations.ended)
    return Failure(500, str(operations.ended))


def _hidden(chat: str) -> str:
    """Return the hash by which a node's log identifies a chat."""
    return "#" + hashlib.sha256(str(chat).encode(errors="replace")).hexdigest()[:8]


def _failure_of(error: BaseException, chat: str) -> Failure:
    if isinstance(error, RetryAfter):
        return Failure(429, str(error), retry_after=str(math.ceil(error.seconds)))
    log.error("the handler for %s failed", _hidden(chat), exc_info=error)
    retry = error.retry if isinstance(error, OperationError) else not isinstance(error, NoRetry)
    return Failure(500, describe(error), retry)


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
