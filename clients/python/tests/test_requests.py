"""Tests of the SDK that need no node: signatures, routes, responses and mistakes of an author."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Mapping, MutableMapping
from datetime import datetime, timezone
from pathlib import Path
from typing import Any
from unittest.mock import patch

from standardwebhooks import Webhook

from botmesh import Bot, Content, Context, RetryAfter
from botmesh._local import find_binary, free_port, new_secret
from botmesh._signature import key_of, sign

SECRET = new_secret()


def turn(text: str = "hi", **fields: Any) -> str:
    messages = [{"id": "m1", "text": text, "kind": "text"}]
    # No node listens at this URL.
    access = {"url": f"http://127.0.0.1:{free_port()}/turn", "token": "t"}
    request = {"version": 1, "attempt": 1, "chat": "a:b", "messages": messages, "turn": access}
    return json.dumps({**request, **fields}, ensure_ascii=False)


def signed(body: str, secret: str = SECRET) -> dict[str, str]:
    """Signs with the reference implementation of Standard Webhooks."""
    now = datetime.now(timezone.utc)
    return {
        "webhook-id": "msg_1",
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": Webhook(secret).sign("msg_1", now, body),
    }


async def post(
    bot: Bot,
    body: str,
    headers: Mapping[str, str] | None = None,
    disconnect: asyncio.Event | None = None,
) -> tuple[int, Any]:
    """Calls the ASGI application, and returns the status and the JSON of its response."""
    pairs = [(k.encode(), v.encode()) for k, v in (headers or signed(body)).items()]
    events = [{"type": "http.request", "body": body.encode()}]
    sent: list[MutableMapping[str, Any]] = []

    async def receive() -> dict[str, Any]:
        if events:
            return events.pop()
        await (disconnect or asyncio.Event()).wait()
        return {"type": "http.disconnect"}

    async def send(event: MutableMapping[str, Any]) -> None:
        sent.append(event)

    await bot({"type": "http", "method": "POST", "headers": pairs}, receive, send)
    return sent[0]["status"], json.loads(sent[1]["body"])


def replying(text: str) -> Any:
    async def handler(ctx: Context) -> str:
        return f"{text}{ctx.args}"

    return handler


class RequestTest(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.bot = Bot(secret=SECRET)

    async def failure(self, body: str) -> str:
        with self.assertLogs("botmesh"):
            status, response = await post(self.bot, body)
        self.assertEqual(status, 500)
        return str(response["error"]["message"])

    async def test_signatures_agree_with_the_reference_implementation(self) -> None:
        body = turn("Grüße 🙂")
        self.assertEqual(await post(self.bot, body), (200, {}))
        status, response = await post(self.bot, body, signed(body, new_secret()))
        self.assertEqual(status, 401)
        self.assertIn("webhook-signature", response["error"]["message"])

        headers = signed(body)
        ours = sign(key_of(SECRET), "msg_1", headers["webhook-timestamp"], body.encode())
        verified = Webhook(SECRET).verify(body, {**headers, "webhook-signature": ours})
        self.assertEqual(verified, json.loads(body))

    async def test_a_handler_receives_the_traceparent_header(self) -> None:
        @self.bot.on_message()
        async def reply(ctx: Context) -> str:
            return ctx.traceparent or "none"

        body = turn()
        self.assertEqual(await post(self.bot, body), (200, {"say": {"text": "none"}}))
        headers = {**signed(body), "traceparent": "00-a-b-01"}
        self.assertEqual(await post(self.bot, body, headers), (200, {"say": {"text": "00-a-b-01"}}))

    async def test_a_secret_is_required_unless_run_listens_on_loopback(self) -> None:
        with patch.dict(os.environ, BOTMESH_HANDLER_SECRET=""):
            bot = Bot()
        status, response = await post(bot, turn())
        self.assertEqual(status, 401)
        self.assertIn("BOTMESH_HANDLER_SECRET", response["error"]["message"])
        with patch("botmesh._server.Server") as server:
            self.assertRaisesRegex(ValueError, "requires a secret", bot.run, "0.0.0.0")
            bot.run("127.0.0.1")
        app = server.call_args.args[0]
        self.assertEqual((await post(app, turn(), {"host": "localhost"}))[0], 200)
        self.assertEqual((await post(app, turn(), {"origin": "https://site.example"}))[0], 401)

    async def test_an_oversized_request_is_rejected(self) -> None:
        self.assertEqual((await post(self.bot, " " * (33 << 20), {"host": "a"}))[0], 413)

    async def test_the_first_matching_route_wins_and_the_fallback_is_last(self) -> None:
        self.bot.on_message()(replying("other"))
        self.bot.on_text("Good morning", "?")(replying("text"))
        self.bot.on_command("/Add")(replying("command "))
        self.bot.on_message(when=lambda ctx: "morning" in ctx.text)(replying("when"))
        for text, reply in {
            " good  MORNING!": "text",
            "?": "text",
            "!": "other",
            "morning": "when",
            "/add@bot one\ntwo ": "command one\ntwo",
            "/address": "other",
        }.items():
            self.assertEqual(await post(self.bot, turn(text)), (200, {"say": {"text": reply}}))

    async def test_state_is_returned_and_must_be_json(self) -> None:
        @self.bot.on_message()
        async def change(ctx: Context) -> None:
            states: dict[str, Any] = {"clear": {}, "nan": {"n": float("nan")}, "set": {"s": {1}}}
            ctx.state = states[ctx.text]

        self.assertEqual(await post(self.bot, turn("clear", state={"a": 1})), (200, {"state": {}}))
        self.assertIn("JSON", await self.failure(turn("nan")))
        self.assertIn("set is not JSON", await self.failure(turn("set")))
        self.assertIn("not a JSON object", await self.failure(turn("clear", state=[1])))

    async def test_a_turn_fails_after_a_lost_operation_even_if_the_error_is_caught(self) -> None:
        @self.bot.on_message()
        async def swallow(ctx: Context) -> str:
            try:
                await ctx.say("lost")
            except BaseException:
                ctx.state["committed"] = True
            return "fine"

        self.assertIn("handler_turn_url", await self.failure(turn()))

    async def test_a_handler_is_canceled_when_the_node_disconnects(self) -> None:
        disconnect, canceled = asyncio.Event(), asyncio.Event()

        @self.bot.on_message()
        async def hang(ctx: Context) -> None:
            disconnect.set()
            try:
                await asyncio.Event().wait()
            finally:
                canceled.set()

        with self.assertLogs("botmesh"):
            status, _ = await post(self.bot, turn(), disconnect=disconnect)
        self.assertEqual((status, canceled.is_set()), (500, True))

    async def test_mistakes_get_errors_that_name_the_fix(self) -> None:
        @self.bot.on_message()
        async def mistaken(ctx: Context) -> None:
            if ctx.text == "enter":
                ctx.enter("missing")
            await ctx.remind("k", "text", at=datetime(2030, 1, 1))

        self.assertIn("add @bot.conversation()", await self.failure(turn("enter")))
        self.assertIn("no time zone", await self.failure(turn()))
        removed = turn(conversation={"name": "old", "id": "1"})
        self.assertIn("unknown conversation 'old'", await self.failure(removed))
        self.assertRaisesRegex(TypeError, "async def", self.bot.on_text("a"), lambda ctx: None)
        self.assertRaisesRegex(TypeError, "strings", self.bot.on_text, mistaken)
        self.assertRaisesRegex(ValueError, "already has", self.bot.on_message(), mistaken)
        self.assertRaisesRegex(TypeError, "one string", Content.text("a").buttons, "Yes")
        self.assertRaisesRegex(ValueError, "base64", Bot, secret="whsec_!")
        self.assertRaisesRegex(ValueError, "invalid duration", Bot, gather=-1)
        self.assertRaisesRegex(ValueError, "invalid retry delay", RetryAfter, float("nan"))


class ImportTest(unittest.TestCase):
    def test_the_binary_is_found_in_a_target_directory_and_under_a_prefix(self) -> None:
        for packages in (".", "lib/python3.11/site-packages"):
            with tempfile.TemporaryDirectory() as root, patch.dict(os.environ, BOTMESH_BINARY=""):
                binary = Path(root, "bin/botmesh").resolve()
                binary.parent.mkdir()
                binary.touch(0o755)
                with patch("botmesh._local.__file__", f"{root}/{packages}/botmesh/_local.py"):
                    self.assertEqual(find_binary(), str(binary))

    def test_the_package_does_not_load_the_server(self) -> None:
        code = "import sys, botmesh; botmesh.Bot(); assert 'uvicorn' not in sys.modules"
        subprocess.run([sys.executable, "-c", code], check=True)
