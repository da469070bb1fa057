"""Tests the assistant against a scripted model server. Run `python -m unittest` here."""

from __future__ import annotations

import json
import threading
import unittest
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from queue import Queue
from typing import Any
from unittest.mock import patch

import assistant

from botmesh.testing import TestBot

TIMEOUT = 60


class Completion(BaseHTTPRequestHandler):
    """A request to the model, whose response the test writes piece by piece."""

    arrived: Queue[Completion] = Queue()

    def do_POST(self) -> None:
        self.body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.ended, self.has_begun = threading.Event(), False
        self.arrived.put(self)
        self.ended.wait(TIMEOUT)

    def begin(self, status: int = 200, retry_after: str = "") -> Completion:
        self.send_response_only(status)
        self.send_header("content-type", "text/event-stream")
        self.send_header("retry-after", retry_after)
        self.end_headers()
        return self

    def write(self, reason: str | None = None, **delta: Any) -> Completion:
        chunk = {"choices": [{"index": 0, "delta": delta, "finish_reason": reason}]}
        self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())
        return self

    def answer(self, text: str) -> None:
        self.begin().write(content=text).write("stop").ended.set()

    def call_refund(self, order: str) -> None:
        head = {"index": 0, "id": "c1", "function": {"name": "refund", "arguments": '{"order":'}}
        tail = {"index": 0, "function": {"arguments": f'"{order}"}}'}}
        self.begin().write(tool_calls=[head]).write("tool_calls", tool_calls=[tail]).ended.set()

    def contents(self) -> list[str]:
        return [message["content"] for message in self.body["messages"][1:]]


def completion() -> Completion:
    return Completion.arrived.get(timeout=TIMEOUT)


class AssistantTest(unittest.TestCase):
    test: TestBot

    @classmethod
    def setUpClass(cls) -> None:
        cleanup = ExitStack()
        cls.addClassCleanup(cleanup.close)
        model = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Completion))
        threading.Thread(target=model.serve_forever, daemon=True).start()
        cleanup.callback(model.shutdown)
        assistant.client.base_url = f"http://127.0.0.1:{model.server_port}/v1"
        cls.test = cleanup.enter_context(TestBot(assistant.bot, timeout=TIMEOUT))

    def tearDown(self) -> None:
        self.assertTrue(Completion.arrived.empty(), "the model was called too often")

    def test_a_stop_keeps_the_text_and_closes_the_connection(self) -> None:
        ann = self.test.user("ann").says("Which teas?")
        model = completion().begin().write(content="Green and")
        ann.sees_preview("Green").says("stop").hears("Green and")
        model.connection.settimeout(TIMEOUT)
        self.assertEqual(model.connection.recv(1), b"")
        model.ended.set()

        ann.says("Thanks")
        model = completion()
        self.assertEqual(model.contents(), ["Which teas?", "Green and", "Thanks"])
        model.answer("You are **welcome**.")
        self.assertEqual(ann.hears_any()["markdown"], "You are **welcome**.")

    def test_a_rate_limit_and_an_unfinished_answer_are_retried(self) -> None:
        bob = self.test.user("bob").says("Hello")
        with self.assertLogs("botmesh", "ERROR"):
            completion().begin(429, retry_after="1").ended.set()
            completion().begin().write(content="Hel").ended.set()
            completion().answer("Hello, Bob.")
            bob.hears("Hello, Bob.")

    def test_a_rejected_prompt_is_not_retried(self) -> None:
        eve = self.test.user("eve").says("Hello")
        with self.assertLogs("botmesh", "ERROR"):
            completion().begin(400).ended.set()
            eve.hears("Sorry, I cannot answer right now.")

    def test_an_approved_refund_is_paid_once_despite_a_crash(self) -> None:
        with patch.object(assistant, "shop", return_value=None) as shop:
            joe = self.test.user("joe").says("Refund the samovar")
            completion().call_refund("B42")
            joe.hears("Refund 500 EUR for order B42?")
            joe.taps("Yes").hears("A manager will review your refund.")
            joe.says("Well?").hears("Your refund is being reviewed. Send `cancel` to withdraw it.")
            self.test.restart()
            conversation = shop.call_args.args[1].split()[-1]
            joe.signal("approved-B42", True, conversation=conversation)
            model = completion()
            self.assertEqual(model.contents().count("The order was refunded."), 1)
            model.answer("Refunded.")
            joe.hears("Refunded.")
        requests = [call.args[1] for call in shop.call_args_list]
        review = f"review B42 for webchat:joe, conversation {conversation}"
        self.assertEqual(requests, [review, "refund 500 EUR for B42"])

        joe.says("Thanks")
        model = completion()
        self.assertEqual(model.contents()[-3:], ["The order was refunded.", "Refunded.", "Thanks"])
        model.answer("Goodbye.")
        joe.hears("Goodbye.")
