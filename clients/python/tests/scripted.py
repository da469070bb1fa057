"""A test case with one real node, on which each test deploys its own conversation."""

from __future__ import annotations

import subprocess
import unittest
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from botmesh import Bot, Context
from botmesh._bot import ConversationHandler, Handler
from botmesh.testing import TestBot, User

TIMEOUT = 60


class Declined(Exception):
    """An exception whose constructor does not accept its own `args`."""

    def __init__(self, card: str, *, code: int) -> None:
        super().__init__(f"{card} was declined")
        self.code = code


async def _idle(ctx: Context) -> str:
    return f"idle {ctx.state}"


def bot_of(talk: ConversationHandler = _idle, route: Handler = _idle, **options: Any) -> Bot:
    """Returns a bot in which `/go` starts `talk`, and `/go brief` does so with a short timeout."""
    bot = Bot(failure_message="failed", held_message="held", stop_on="stop", **options)
    bot.conversation(name="talk", cancel_on={"cancel": "Canceled."})(talk)
    bot.conversation(name="brief", timeout=0.2)(talk)
    bot.on_message()(route)

    @bot.on_command("go")
    async def go(ctx: Context) -> None:
        ctx.enter(ctx.args or "talk")

    return bot


class Scripted(unittest.TestCase):
    """Provides the node, the user `ann`, and a log of external calls."""

    test: TestBot

    @classmethod
    def setUpClass(cls) -> None:
        """Starts the node."""
        cleanup = ExitStack()
        cls.addClassCleanup(cleanup.close)
        cls.test = cleanup.enter_context(TestBot(bot_of(), timeout=TIMEOUT))

    def setUp(self) -> None:
        """Creates the test's user."""
        self.ann = self.user("ann")
        self.calls: list[Any] = []
        self.keys: list[str] = []

    def user(self, name: object) -> User:
        """Returns a user who belongs to this test."""
        return self.test.user(f"{self._testMethodName}-{name}")

    def start(self, talk: ConversationHandler, route: Handler = _idle, **options: Any) -> User:
        """Deploys the conversation, and lets `ann` start it."""
        self.test.deploy(bot_of(talk, route, **options))
        return self.ann.says("/go")

    def call(self, outcome: Any) -> Callable[[str], Any]:
        """Returns a logged call that returns or raises `outcome`."""

        def call(key: str) -> Any:
            self.calls.append(outcome)
            self.keys.append(key)
            if isinstance(outcome, Exception):
                raise outcome
            return outcome

        return call

    def operate(self, *arguments: str) -> str:
        """Runs an operator's command against the test's node, and returns its output."""
        node = self.test._node
        address = node._command[node._command.index("--cluster") + 1]
        command = [node._command[0], *arguments, "--dir", "data", "--cluster", address]
        return subprocess.check_output(command, cwd=node._dir, env=node._env, text=True)

    @contextmanager
    def one_error(self, *texts: str) -> Iterator[None]:
        """Asserts that the block logs one error, which means that there was no retry."""
        with self.assertLogs("botmesh", "ERROR") as logs:
            yield
        self.assertEqual(len(logs.output), 1, logs.output)
        for text in texts:
            self.assertIn(text, logs.output[0])
