"""The processes of a conformance run: a node, the handler, and the external system it calls."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

from botmesh._local import LocalNode, User, free_port, new_secret
from botmesh._signature import key_of, sign


def equal(found: object, expected: object) -> None:
    """Asserts that two values are equal, and shows both if they are not."""
    assert found == expected, f"expected {expected!r}, but found {found!r}"


def json_reply(user: User, prefix: str = "") -> Any:
    """Returns the JSON in the user's next reply."""
    text = user.hears_any()["text"]
    assert text.startswith(prefix), f"expected a reply that starts with {prefix!r}, not {text!r}"
    return json.loads(text.removeprefix(prefix))


class Outside(ThreadingHTTPServer):
    """The external system. It responds to the Nth call of WHAT with `WHAT-N`."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Call)
        self.changed = threading.Condition()
        self.calls: list[tuple[str, str]] = []
        self.held: set[str] = set()
        self.failing: set[str] = set()
        """The next call of each of these gets a 500 response."""
        self.results: dict[str, str] = {}
        """The calls of these get a fixed response."""

    def keys(self, what: str) -> list[str]:
        """Returns the idempotency key of each call so far."""
        return [key for called, key in self.calls if called == what]

    def release(self) -> None:
        """Responds to the calls that are held back."""
        with self.changed:
            self.held.clear()
            self.changed.notify_all()


class _Call(BaseHTTPRequestHandler):
    server: Outside

    def do_GET(self) -> None:
        query = parse_qs(urlsplit(self.path).query)
        what, outside = query["what"][0], self.server
        with outside.changed:
            status = 500 if what in outside.failing else 200
            outside.failing.discard(what)
            outside.calls.append((what, query.get("key", [""])[0]))
            body = outside.results.get(what, f"{what}-{len(outside.keys(what))}").encode()
            outside.changed.wait_for(lambda: what not in outside.held)
        with suppress(OSError):  # The caller may have been killed.
            self.send_response_only(status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)


class Rig:
    """A running node and handler, which the checks share."""

    def __init__(self, command: list[str], binary: str | None, timeout: float) -> None:
        self.secret, self.timeout = new_secret(), timeout
        self._command, self._port, self._check = command, free_port(), ""
        self._handler: subprocess.Popen[bytes] | None = None
        with ExitStack() as cleanup:
            self._log = Path(cleanup.enter_context(tempfile.TemporaryDirectory())) / "log"
            self.outside = cleanup.enter_context(Outside())
            threading.Thread(target=self.outside.serve_forever, daemon=True).start()
            cleanup.callback(self.outside.shutdown)
            cleanup.callback(self.outside.release)
            cleanup.callback(self.kill_handler)
            self.start_handler()
            url = f"http://127.0.0.1:{self._port}/"
            self.node = LocalNode(url, self.secret, binary=binary, timeout=timeout)
            cleanup.callback(self.node.close)
            self.node.start()
            self._cleanup = cleanup.pop_all()

    def close(self) -> None:
        """Ends all processes, and deletes their files."""
        self._cleanup.close()

    def begin(self, check: str) -> None:
        """Gives a check its own chats and call counts."""
        self._check = check
        self.outside.calls.clear()

    def user(self, name: str = "ann") -> User:
        """Returns a user of the current check."""
        return User(self.node, f"{self._check}-{name}")

    def logs(self) -> str:
        """Returns the end of both logs."""
        handler = self._log.read_text(errors="replace")
        return f"--- handler\n{handler[-3000:]}\n--- node\n{self.node.log()[-3000:]}"

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """Waits for a condition."""
        deadline = time.monotonic() + self.timeout
        while not condition():
            assert time.monotonic() < deadline, f"timed out while waiting for {what}"
            time.sleep(0.01)

    def hold(self, what: str, user: User, text: str) -> User:
        """Sends a text, and waits until the handler is blocked in a call of `what`."""
        self.outside.held.add(what)
        before = len(self.outside.keys(what))
        user.says(text)
        self.until(f"the call {what}", lambda: len(self.outside.keys(what)) > before)
        return user

    def start_handler(self, **variables: str) -> None:
        """Starts the handler, and waits until it listens."""
        env = {
            **os.environ,
            "BOTMESH_HANDLER_LISTEN": f"127.0.0.1:{self._port}",
            "BOTMESH_HANDLER_SECRET": self.secret,
            "PORT": str(self._port),
            "CONFORMANCE_URL": f"http://127.0.0.1:{self.outside.server_port}",
            **variables,
        }
        with self._log.open("ab") as log:
            handler = self._handler = subprocess.Popen(
                self._command,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.until("the handler to listen", lambda: handler.poll() is not None or self._listens())
        assert handler.poll() is None, f"the handler exited:\n{self._log.read_text()[-3000:]}"

    def kill_handler(self) -> None:
        """Kills the handler and its children with SIGKILL."""
        if self._handler:
            self.signal_handler(signal.SIGKILL)
            self._handler.wait()
            self._handler = None
            self.until("the handler's port to close", lambda: not self._listens())

    def signal_handler(self, number: int) -> None:
        """Sends a signal to the handler and its children."""
        assert self._handler
        with suppress(ProcessLookupError):
            os.killpg(self._handler.pid, number)

    def handler_has_exited(self) -> bool:
        """Returns whether the handler has ended by itself."""
        return not self._handler or self._handler.poll() is not None

    def signed(self, body: bytes, *, secret: str = "", age: int = 0) -> dict[str, str]:
        """Returns the headers with which a node would send this body."""
        timestamp = str(int(time.time()) - age)
        return {
            "content-type": "application/json",
            "webhook-id": "conformance",
            "webhook-timestamp": timestamp,
            "webhook-signature": sign(
                key_of(secret or self.secret), "conformance", timestamp, body
            ),
        }

    def request(self, body: bytes, headers: dict[str, str]) -> tuple[int, str | None, bytes]:
        """Sends a request directly to the handler. Returns its status, revision and body."""
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=self.timeout)) as connection:
            connection.request("POST" if body else "GET", "/", body or None, headers)
            response = connection.getresponse()
            return response.status, response.getheader("botmesh-revision"), response.read()

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0
