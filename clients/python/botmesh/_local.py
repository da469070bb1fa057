"""A real node in a temporary directory, and simulated users of its chat page.

This module needs only the standard library, because the conformance suite also uses it.
"""

from __future__ import annotations

import base64
import json
import os
import random
import shutil
import socket
import subprocess
import sysconfig
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import quote

from .errors import BotmeshError

START_SECONDS = 60
RETRY_SECONDS = 0.02
# Above the ports of Linux's outgoing connections, so that a restarted process finds its port free.
PORTS = range(61_000, 65_536)


def find_binary() -> str:
    """Returns the path of the `botmesh` program."""
    packages = Path(__file__).resolve().parents[1]
    # `pip install --target` puts programs into `bin`. Other installations have a prefix.
    directories = [str(packages / "bin"), sysconfig.get_path("scripts")]
    if packages.match("lib*/python*/*-packages"):
        directories.insert(0, str(packages.parents[2] / "bin"))
    beside = shutil.which("botmesh", path=os.pathsep.join(directories))
    found = os.environ.get("BOTMESH_BINARY") or beside or shutil.which("botmesh")
    if not found:
        raise BotmeshError("cannot find the botmesh program: add it to PATH or set BOTMESH_BINARY")
    return found


def free_port() -> int:
    """Returns a loopback port that is not in use."""
    for port in random.SystemRandom().sample(PORTS, 100):
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise BotmeshError(f"no port from {PORTS.start} to {PORTS.stop} is free")


def new_secret() -> str:
    """Returns a random handler secret."""
    return "whsec_" + base64.b64encode(os.urandom(32)).decode()


class LocalNode:
    """A cluster of one node that sends its turns to `handler_url`."""

    def __init__(
        self,
        handler_url: str,
        secret: str,
        *,
        binary: str | None = None,
        flags: Sequence[str] = (),
        timeout: float = 15,
    ) -> None:
        self.timeout, self.port, self.signal_token = timeout, free_port(), uuid.uuid4().hex
        self._command = [binary or find_binary(), "run", "--bootstrap", "--name", "test"]
        self._command += ["--dir", "data", "--handler-url", handler_url]
        self._command += ["--public", f"127.0.0.1:{self.port}", "--webchat-uploads", "8MiB"]
        self._command += ["--cluster", f"127.0.0.1:{free_port()}", *flags]
        # The developer's settings could connect the node to real platforms.
        self._env = {
            key: text for key, text in os.environ.items() if not key.startswith("BOTMESH_")
        }
        self._env.update(BOTMESH_HANDLER_SECRET=secret, BOTMESH_SIGNAL_TOKEN=self.signal_token)
        self._dir = Path(tempfile.mkdtemp(prefix="botmesh-test-"))
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts the node, and waits until it accepts messages."""
        with (self._dir / "log").open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                cwd=self._dir,
                env=self._env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        deadline = time.monotonic() + START_SECONDS
        while self._process.poll() is None and time.monotonic() < deadline:
            with suppress(OSError, HTTPException):
                status, body = self._request("GET", "/webchat/nodes", None, {})
                if status == 200 and json.loads(body)["available"]:
                    return
            time.sleep(RETRY_SECONDS)
        raise BotmeshError(f"the node did not start. Its log ends with:\n{self.log()[-3000:]}")

    def kill(self) -> None:
        """Kills the node with SIGKILL, and keeps its data."""
        if self._process:
            self._process.kill()
            self._process.wait()

    def close(self) -> None:
        """Kills the node, and deletes its data."""
        self.kill()
        shutil.rmtree(self._dir)

    def log(self) -> str:
        """Returns what the node has logged."""
        return (self._dir / "log").read_text(errors="replace")

    def request(self, path: str, body: Any = None, headers: Mapping[str, str] = {}) -> bytes:
        """Sends a GET request, or a POST request if there is a body. Retries after a 503."""
        if body is not None and not isinstance(body, bytes):
            body, headers = (
                json.dumps(body).encode(),
                {"content-type": "application/json", **headers},
            )
        deadline = time.monotonic() + self.timeout
        while True:
            status, response = self._request("GET" if body is None else "POST", path, body, headers)
            if status < 300:
                return response
            if status != 503 or time.monotonic() > deadline:
                raise AssertionError(f"{path} responded with {status}: {response.decode()}")
            time.sleep(RETRY_SECONDS)

    def _request(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str]
    ) -> tuple[int, bytes]:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=self.timeout)) as connection:
            connection.request(method, path, body, dict(headers))
            response = connection.getresponse()
            return response.status, response.read()

    def events(self, query: str) -> Iterator[tuple[str, Any]]:
        """Yields the chat page's events until the timeout."""
        deadline = time.monotonic() + self.timeout
        while (left := deadline - time.monotonic()) > 0:
            connection = HTTPConnection("127.0.0.1", self.port, timeout=left)
            with closing(connection), suppress(OSError, HTTPException):
                connection.request("GET", f"/webchat/events?{query}")
                with connection.getresponse() as response:
                    event = ""
                    while time.monotonic() < deadline and (line := response.readline()):
                        field, _, value = line.decode().partition(":")
                        if field == "event":
                            event = value.strip()
                        elif field == "data" and event in ("reply", "preview"):
                            yield event, json.loads(value)
            time.sleep(RETRY_SECONDS)


class User:
    """A simulated user. Most methods return the user, so that calls can be chained."""

    def __init__(self, node: LocalNode, name: str) -> None:
        self.chat = f"webchat:{quote(name, safe='')}"
        """The chat's key, as a handler sees it."""
        self.replies: list[dict[str, Any]] = []
        """The replies that `hears` and `hears_any` have returned so far."""
        self._node, self._name = node, name

    def says(self, text: str) -> User:
        """Sends a text, and waits until the node has stored it."""
        return self.sends(text=text)

    def sends(self, **fields: Any) -> User:
        """Sends a message with the webhook's fields, such as `location`, `contact` or `lang`."""
        message = {"id": uuid.uuid4().hex, "chat": self._name, **fields}
        self._node.request("/webchat/messages", message)
        return self

    def uploads(self, data: bytes, name: str, kind: str = "document") -> User:
        """Sends a file."""
        stored = json.loads(self._node.request(f"/webchat/files?chat={quote(self._name)}", data))
        return self.sends(media={"kind": kind, "id": stored["id"], "name": name})

    def taps(self, title: str, reply: Mapping[str, Any] | None = None) -> User:
        """Taps a button or list row of a reply, by default of the last one that the user heard."""
        reply = reply or (self.replies[-1] if self.replies else {})
        sections = reply.get("list", {}).get("sections", [])
        options = [*reply.get("buttons", []), *(row for part in sections for row in part["rows"])]
        for option in options:
            if option["title"] == title:
                return self.sends(choice={"id": option["id"], "title": title})
        titles = [option["title"] for option in options]
        raise AssertionError(f"the reply has no button {title!r}, only {titles}")

    def presses_stop(self) -> User:
        """Presses the stop button."""
        self._node.request("/webchat/stop", {"id": uuid.uuid4().hex, "chat": self._name})
        return self

    def signal(self, name: str, value: Any = None, *, conversation: str | None = None) -> User:
        """Sends a signal to the user's conversation, as another system would."""
        headers = {
            "authorization": f"Bearer {self._node.signal_token}",
            "idempotency-key": uuid.uuid4().hex,
        }
        body = {"chat": self.chat, "value": value, "conversation": conversation}
        self._node.request(f"/signals/{quote(name)}", body, headers)
        return self

    def hears(self, text: str) -> User:
        """Waits for the next reply, and asserts its plain text."""
        heard = self._next_reply(repr(text))["text"]
        if heard != text:
            raise AssertionError(f"{self._name} expected {text!r}, but received {heard!r}")
        return self

    def hears_any(self) -> dict[str, Any]:
        """Waits for the next reply, and returns its JSON: `text`, `buttons`, `media` and so on."""
        return self._next_reply("a reply")

    def sees_preview(self, prefix: str) -> User:
        """Waits until the preview of a streamed answer starts with this text."""
        text = ""
        for event, data in self._node.events(f"{self._query()}&live=1"):
            if event == "preview" and "text" in data:
                text = text + data["text"] if data.get("append") else data["text"]
                if text.startswith(prefix):
                    return self
        raise self._timed_out(f"a preview that starts with {prefix!r} (the last was {text!r})")

    def downloads(self, reply: Mapping[str, Any]) -> bytes:
        """Returns the bytes of a file that the bot has uploaded with a reply."""
        return self._node.request(f"/webhooks/webchat/{reply['media']['url']}")

    def _query(self) -> str:
        return f"chat={quote(self._name)}&after={self.replies[-1]['number'] if self.replies else 0}"

    def _next_reply(self, expected: str) -> dict[str, Any]:
        for _, reply in self._node.events(self._query()):
            self.replies.append(reply)
            return self.replies[-1]
        raise self._timed_out(expected)

    def _timed_out(self, expected: str) -> AssertionError:
        return AssertionError(
            f"{self._name} waited {self._node.timeout} s for {expected}. "
            f"The node's log ends with:\n{self._node.log()[-3000:]}"
        )
