"""Asks the group, through whichever node answers.

Problem: a lost answer leaves open whether the thing was done. So only requests that may be repeated
are sent from here: those that read, those that do the same when done twice (renew a lease, end a
ticket that is never used again), and those under an `Idempotency-Key`, which the group runs once
however often and wherever it is asked.
"""

from __future__ import annotations

import asyncio
import json
import random
import re
import ssl
import uuid
from typing import Any, Callable
from urllib.parse import quote

from ._http import Answer, Broken, Node
from .errors import CoordinationUnavailableError, RefusedError, RevisionMismatchError

# A node holds a request for up to 5 s while its group elects; another may know sooner.
ATTEMPT = 3.0
# How long to wait once no node could do it, where none says how long.
PAUSE = 0.1


def escape(name: str) -> str:
    """A name as one part of a path."""
    return quote(name, safe="")


class Nodes:
    """The nodes of a group. All start with the one that answered last."""

    def __init__(
        self, urls: str | list[str], secret: str, prefix: str, tls: ssl.SSLContext | None
    ) -> None:
        listed = urls.split(",") if isinstance(urls, str) else urls
        self._nodes = [Node(url.strip(), tls) for url in listed if url.strip()]
        if not self._nodes:
            raise ValueError(
                "no nodes specified: pass at least one address, such as http://HOST:9101"
            )
        self._first = 0
        self._base = f"/v1/{escape(prefix)}"
        self._secret = _in_use(secret)
        # What each request under way was told last instead of being done: its key, and why.
        self._told: dict[object, tuple[str, str]] = {}

    def obstacle(self, key: str, otherwise: str = "no node has responded yet") -> str:
        """What keeps a request for `key` from being done, for the error of one who waits for it."""
        told = dict(self._told.values())
        # Most need a session first.
        return told.get(key) or told.get("session") or otherwise

    async def ask(
        self,
        method: str,
        path: str,
        *,
        key: str,
        left: Callable[[], float],
        body: dict[str, Any] | bytes = b"",
        headers: dict[str, str] | None = None,
        once: bool = False,
        attempt: float = ATTEMPT,
    ) -> tuple[Any, Answer]:
        """Asks until a node answers for certain, or no time is `left`. `key` names the thing in
        errors; a `body` of bytes is JSON already; `once` sends an `Idempotency-Key`."""
        sent = {"Authorization": f"Bearer {self._secret}", **(headers or {})}
        if once:
            sent["Idempotency-Key"] = str(uuid.uuid4())
        payload = body if isinstance(body, bytes) else json.dumps(body).encode()
        if payload:
            sent["Content-Type"] = "application/json"
        why, index, tried = "the timeout expired before a request was sent", self._first, 0
        hint = "; check that a majority of the nodes is up and that these are cluster addresses"
        full, request = False, object()
        try:
            while (time := left()) > 0:
                node, pause, full = self._nodes[index], PAUSE, False
                try:
                    answer = await node.ask(
                        method, self._base + path, sent, payload, min(time, attempt)
                    )
                    said = _json(answer)
                    if answer.status < 300:
                        return said, answer
                    why = f"{node.url} responded: {said.get('message', answer.status)}"
                    if answer.status not in (429, 502, 503, 504):
                        raise _refusal(key, answer.status, said)
                    pause = said.get("retry_after_ms", 1000 * PAUSE) / 1000
                    full = answer.status == 429
                except Broken as broken:
                    why = str(broken)
                self._told[request] = key, why
                # Unless another call has found a better one meanwhile.
                if self._first == index:
                    self._first = (index + 1) % len(self._nodes)
                index, tried = (index + 1) % len(self._nodes), tried + 1
                if tried % len(self._nodes) == 0:
                    await asyncio.sleep(min(max(left(), 0), pause * random.uniform(0.5, 1)))
        finally:
            self._told.pop(request, None)
        # A group that is full runs well.
        why = f"no node completed the request in time ({why}){'' if full else hint}"
        raise CoordinationUnavailableError(key, "unavailable", why)

    def close(self) -> None:
        """Closes idle connections."""
        for node in self._nodes:
            node.close()


def _in_use(secrets: str) -> str:
    """The first line of the secret's file; there are more while the group changes its secret."""
    secret = next((line.strip() for line in secrets.split("\n") if line.strip()), "")
    if not re.fullmatch("[!-~]+", secret):
        # It says nothing of what was given: that may be most of a secret.
        raise ValueError("invalid cluster secret: expected printable ASCII without whitespace")
    return secret


def _json(answer: Answer) -> Any:
    try:
        return json.loads(answer.body) if answer.body else {}
    except ValueError:
        # From a proxy, say.
        return {"message": f"status {answer.status} with a body that is not JSON"}


def _refusal(key: str, status: int, said: dict[str, Any]) -> RefusedError:
    code, message = str(said.get("error", status)), str(said.get("message", "no reason given"))
    kind = RevisionMismatchError if code == "revision_mismatch" else RefusedError
    return kind(key, status, code, message)
