"""HTTP/1.1 over asyncio's streams, which the standard library does not have.

A request is sent once. Whether to send it again is for the caller, who knows what it does.
"""

from __future__ import annotations

import asyncio
import ssl
from dataclasses import dataclass
from urllib.parse import urlsplit

# Connections that are kept for the next request, for each node. Each concurrent turn needs one.
IDLE_MAX = 256

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Broken(Exception):
    """No whole answer came. The request may have been carried out, or not, or still be."""


@dataclass(frozen=True)
class Answer:
    """An answer, whatever its status."""

    status: int
    headers: dict[str, str]
    body: bytes


class Node:
    """One node's address, and the idle connections to it."""

    def __init__(self, url: str, tls: ssl.SSLContext | None) -> None:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"invalid node address {url!r}: use http://HOST:PORT")
        # Errors name the address: a password in it stays out.
        self._host, self._name = parts.hostname, parts.netloc.rpartition("@")[2]
        self.url = f"{parts.scheme}://{self._name}"
        secure = parts.scheme == "https"
        self._port = parts.port or (443 if secure else 80)
        self._tls = (tls or ssl.create_default_context()) if secure else None
        self._idle: list[Connection] = []

    async def ask(
        self, method: str, path: str, headers: dict[str, str], body: bytes, timeout: float | None
    ) -> Answer:
        """Sends one request and reads its answer; `Broken` if none came whole in time."""
        lines = [f"{method} {path} HTTP/1.1", f"Host: {self._name}"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        lines += [f"Content-Length: {len(body)}", "", ""]
        # Chats are named in headers too, in UTF-8.
        request = "\r\n".join(lines).encode() + body
        try:
            exchange = self._exchange(request)
            return await (exchange if timeout is None else asyncio.wait_for(exchange, timeout))
        except (asyncio.TimeoutError, TimeoutError):
            limit = "" if timeout is None else f" within {timeout:.1f} s"
            raise Broken(f"{self.url} did not respond{limit}") from None
        except (OSError, EOFError, ValueError, asyncio.LimitOverrunError) as error:
            raise Broken(f"{self.url}: {error}") from error

    def close(self) -> None:
        """Closes what is idle."""
        while self._idle:
            self._idle.pop()[1].close()

    async def _exchange(self, request: bytes) -> Answer:
        reader, writer = self._take_idle() or await asyncio.open_connection(
            self._host, self._port, ssl=self._tls
        )
        goes_on = False
        try:
            writer.write(request)
            await writer.drain()
            answer, goes_on = await _read(reader)
            return answer
        finally:
            # A connection whose answer was not read to its end would give it to the next request.
            if goes_on and len(self._idle) < IDLE_MAX:
                self._idle.append((reader, writer))
            else:
                writer.close()

    def _take_idle(self) -> Connection | None:
        while self._idle:
            reader, writer = self._idle.pop()
            if not reader.at_eof() and not writer.is_closing():
                return reader, writer
            writer.close()
        return None


async def _read(reader: asyncio.StreamReader) -> tuple[Answer, bool]:
    """An answer, and whether the connection can be used again."""
    status, headers = 100, {}
    while status < 200:
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
        status = int(head[0].split(" ")[1])
        pairs = [line.partition(":") for line in head[1:] if line]
        headers = {name.strip().lower(): value.strip() for name, _, value in pairs}
    goes_on = headers.get("connection", "").lower() != "close"
    if status in (204, 304):
        body = b""
    elif headers.get("transfer-encoding", "").lower() == "chunked":
        body = await _read_chunks(reader)
    elif "content-length" in headers:
        body = await reader.readexactly(int(headers["content-length"]))
    else:
        body, goes_on = await reader.read(), False
    return Answer(status, headers, body), goes_on


async def _read_chunks(reader: asyncio.StreamReader) -> bytes:
    body = b""
    while size := int((await reader.readline()).split(b";")[0], 16):
        body += (await reader.readexactly(size + 2))[:-2]
    while (await reader.readline()).strip():
        pass  # trailers
    return body
