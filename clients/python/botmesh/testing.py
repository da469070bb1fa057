"""Tests a bot against a real node, without a platform account.

with TestBot(bot) as test:
    test.user("ann").says("hello").hears("Hello!")
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack

from ._app import App
from ._bot import Bot
from ._local import RETRY_SECONDS, START_SECONDS, LocalNode, User, new_secret
from ._secret import Secret
from ._server import Server

__all__ = ["TestBot", "User"]

STOP_SECONDS = 10


class TestBot:
    """Runs one node in a temporary directory, and the bot's handlers in a thread of this process.

    `timeout` is the number of seconds for which a user waits for a reply. `flags` are passed to
    `botmesh run`. The program is `BOTMESH_BINARY`, or the one that was installed with this package,
    or the one in `PATH`.
    """

    __test__ = False  # pytest must not collect this class.

    def __init__(self, bot: Bot, *, timeout: float = 15, flags: Sequence[str] = ()) -> None:
        self._bot, self._timeout, self._flags = bot, timeout, flags
        self._users: dict[str, User] = {}
        self._running: LocalNode | None = None
        self._cleanup = ExitStack()

    def __enter__(self) -> TestBot:
        secret = new_secret()
        with ExitStack() as cleanup:
            # asyncio disables Nagle's algorithm only if the socket names its protocol.
            listener = cleanup.enter_context(socket.socket(proto=socket.IPPROTO_TCP))
            listener.bind(("127.0.0.1", 0))
            listener.listen()
            self._app = App(self._bot._manifest(), self._bot._handle, Secret(secret))
            server = Server(self._app)
            thread = threading.Thread(target=server.run, args=([listener],), daemon=True)
            thread.start()
            cleanup.callback(thread.join, STOP_SECONDS)
            cleanup.callback(setattr, server, "should_exit", True)
            url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
            node = LocalNode(url, secret, flags=self._flags, timeout=self._timeout)
            cleanup.callback(node.close)
            node.start()
            self._running, self._users, self._cleanup = node, {}, cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._running = None
        self._cleanup.close()

    def user(self, name: str) -> User:
        """Returns the user with this name, who has a private chat with the bot."""
        return self._users.setdefault(name, User(self._node, name))

    def deploy(self, bot: Bot) -> None:
        """Replaces the bot's code, and keeps the node with its open conversations.

        If the bot's options or its list of conversations differ, this waits about five seconds,
        until the node has requested them.
        """
        node, deadline = self._node, time.monotonic() + START_SECONDS
        self._app.load(bot._manifest(), bot._handle)
        while self._app.fetched != self._app.revision:
            if time.monotonic() > deadline:
                log = node.log()[-3000:]
                raise AssertionError(
                    f"the node did not load the new bot. Its log ends with:\n{log}"
                )
            time.sleep(RETRY_SECONDS)

    def restart(self) -> None:
        """Kills the node with SIGKILL, and starts it again with its data."""
        self._node.kill()
        self._node.start()

    @property
    def _node(self) -> LocalNode:
        if self._running is None:
            raise RuntimeError("the node is not running: use `with TestBot(bot) as test:`")
        return self._running
