"""Tests of the SDK against a real node, for behavior that the conformance suite leaves open."""

from __future__ import annotations

import argparse
import asyncio
import re
import sys
import threading
import types
import unittest
from collections.abc import AsyncIterator
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import patch

import uvicorn
from fastapi import FastAPI

from botmesh import Bot, Content, Context, Conversation, NoAnswerError, OperationError
from botmesh._local import LocalNode, User, free_port, new_secret
from botmesh.testing import TestBot

TIMEOUT = 60
GUIDE = Path(__file__).parents[3] / "docs/guide/python.md"

bot = Bot(failure_message="failed")
checked: list[int] = []


@bot.on_command("enter")
async def enter(ctx: Context) -> None:
    ctx.enter(ctx.args)


@bot.on_text("concurrent")
async def concurrent(ctx: Context) -> str:
    async def call(key: str) -> tuple[int, int]:
        await ctx.typing()
        return (1, 2)

    first, _, second = await asyncio.gather(
        ctx.once("a", call), ctx.say("between"), ctx.once("b", call)
    )
    return f"{first} {second}"


@bot.on_text("nested")
async def nested(ctx: Context) -> str:
    try:
        return await ctx.once("outer", lambda _: ctx.once("inner", lambda _: "ran"))
    except OperationError as error:
        return error.code


@bot.on_text("nested, uncaught")
async def nested_uncaught(ctx: Context) -> None:
    await ctx.once("outer", lambda _: ctx.once("inner", lambda _: "ran"))


@bot.on_text("64-bit integers")
async def fitting_integers(ctx: Context) -> str:
    return str(await ctx.once("fits", lambda _: [-(2**63), 2**64 - 1, str(2**64)]))


@bot.on_text("large integer")
async def large_integer(ctx: Context) -> None:
    await ctx.once("balance", lambda _: 2**64)


@bot.on_text("exit")
async def exits(ctx: Context) -> str:
    if ctx.attempt == 1:
        argparse.ArgumentParser().exit(2)
    return f"attempt {ctx.attempt}"


@bot.conversation()
async def quantities(c: Conversation) -> str:
    menu = await c.once("menu", lambda _: {"drinks": {"tea": 1, "coffee": 2}})
    return str({drink: await c.ask(f"{drink}?") for drink in menu["drinks"]})


@bot.on_text("canceled")
async def canceled(ctx: Context) -> str:
    started = asyncio.Event()

    async def hang(key: str) -> None:
        started.set()
        await asyncio.Event().wait()

    task = asyncio.ensure_future(ctx.once("slow", hang))
    await started.wait()
    task.cancel()
    return await ctx.once("fallback", lambda _: "fallback")


@bot.on_text("not json")
async def not_json(ctx: Context) -> None:
    await ctx.once("object", lambda _: object())


@bot.on_command("stream")
async def stream(ctx: Context) -> None:
    async def pieces(key: str) -> AsyncIterator[str]:
        for number in range(int(ctx.args)):
            yield str(number % 10)

    await ctx.stream("digits", pieces, plain=True)


@bot.on_text("content")
async def content(ctx: Context) -> None:
    await ctx.say(Content.text("Menu").list("Open", {"Drinks": {"Tea": "tea"}}))
    await ctx.say(Content.text("More").link("Site", "https://a.example").tagged("t"))
    await ctx.say(Content.location(1.5, 2.5, name="Shop").quoting(ctx.message.id))
    await ctx.say(Content.contact("Bob", "+431"))
    await ctx.say(Content.text("Less").replacing("t"))
    await ctx.say(Content.deleting("t"))


@bot.on_button("tea")
async def tea(ctx: Context) -> str:
    return "tea it is"


@bot.conversation()
async def even(c: Conversation) -> str:
    async def check(number: int) -> str | None:
        checked.append(number)
        return "Even, please." if number % 2 else None

    question = Content.text("Number?").buttons(["2"])
    try:
        number = await c.ask_number(question, check=check, attempts=2)
    except NoAnswerError as error:
        return error.reason
    factor = await c.ask_choice("Factor?", {"Double": 2, "Triple": 3})
    return str(number * factor * await c.ask_float("Weight?"))


@bot.conversation()
async def careless(c: Conversation) -> None:
    try:
        name = await c.ask("Name?")
    except BaseException:
        name = "swallowed"
    c.state["name"] = name
    await c.say(f"Hello, {name}.")
    try:
        await c.ask("Quick?", timeout=0.1)
    except NoAnswerError:
        await c.say("Too late.")
        raise


@bot.on_text("name")
async def name(ctx: Context) -> str:
    return str(ctx.state.get("name"))


class TurnTest(unittest.TestCase):
    test: TestBot

    @classmethod
    def setUpClass(cls) -> None:
        cleanup = ExitStack()
        cls.addClassCleanup(cleanup.close)
        cls.test = cleanup.enter_context(TestBot(bot, timeout=TIMEOUT))

    def setUp(self) -> None:
        self.ann = self.test.user(self._testMethodName)

    def test_concurrent_calls_take_turns_and_return_json_values(self) -> None:
        self.ann.says("concurrent").hears("between").hears("[1, 2] [1, 2]")

    def test_a_nested_or_canceled_call_does_not_block_the_turn(self) -> None:
        self.ann.says("nested").hears("invalid").says("canceled").hears("fallback")

    def test_errors_that_a_retry_cannot_fix_are_not_retried(self) -> None:
        with self.assertLogs("botmesh", "ERROR") as logs:
            self.ann.says("not json").hears("failed").says("/stream 1000000000").hears("failed")
        self.assertEqual(len(logs.output), 2)
        self.assertIn("cannot record the result of 'object'", logs.output[0])

    def test_a_nested_call_and_an_integer_that_would_be_rounded_fail_at_once(self) -> None:
        with self.assertLogs("botmesh", "ERROR") as logs:
            self.ann.says("nested, uncaught").hears("failed").says("large integer").hears("failed")
            self.ann.says("64-bit integers").hears(str([-(2**63), 2**64 - 1, str(2**64)]))
        self.assertEqual(len(logs.output), 2)
        self.assertIn("does not fit in 64 bits", logs.output[1])

    def test_system_exit_fails_only_the_attempt(self) -> None:
        with self.assertLogs("botmesh", "ERROR") as logs:
            self.ann.says("exit").hears("attempt 2")
        self.assertIn("SystemExit: 2", logs.output[0])
        self.assertRegex(logs.output[0], "the handler for #[0-9a-f]{8} failed")

    def test_a_recorded_dict_has_the_same_order_in_every_run(self) -> None:
        self.ann.says("/enter quantities").hears("coffee?").says("1").hears("tea?").says("2")
        self.ann.hears("{'coffee': '1', 'tea': '2'}")

    def test_a_fast_stream_keeps_every_piece_in_order(self) -> None:
        self.ann.says("/stream 3000").hears("0123456789" * 300)

    def test_the_node_accepts_every_kind_of_content(self) -> None:
        self.ann.says("content")
        menu, link, place, contact, edit, deletion = (self.ann.hears_any() for _ in range(6))
        self.assertIn("https://a.example", str(link))
        self.assertEqual((place["location"]["name"], contact["contact"]["phone"]), ("Shop", "+431"))
        self.assertEqual((edit["change"], deletion["change"]), ("replace", "delete"))
        self.ann.taps("Tea", menu).hears("tea it is")

    def test_a_check_runs_once_for_each_answer_and_counts_attempts(self) -> None:
        self.ann.says("/enter even").hears("Number?").says("1").hears("Even, please.")
        self.ann.taps("2").hears("Factor?").taps("Triple").hears("Weight?").says("1.5").hears("9.0")
        self.assertEqual(checked, [1, 2])
        self.ann.says("/enter even").hears("Number?").says("1").hears("Even, please.")
        self.ann.says("3").hears("exhausted")

    def test_a_swallowed_suspension_and_an_uncaught_timeout_are_harmless(self) -> None:
        self.ann.says("/enter careless").hears("Name?").says("Ann").hears("Hello, Ann.")
        self.ann.hears("Quick?").hears("Too late.").says("name").hears("Ann")

    def test_the_helper_reports_a_wrong_reply_and_a_missing_button(self) -> None:
        with self.assertRaisesRegex(AssertionError, "expected 'Bob', but received 'None'"):
            self.ann.says("name").hears("Bob")
        self.assertRaisesRegex(AssertionError, "no button 'Tea'", self.ann.taps, "Tea")


class GuideTest(unittest.TestCase):
    def test_the_guides_bot_runs_by_itself_and_in_fastapi(self) -> None:
        secret, guide = new_secret(), types.ModuleType("bot")
        with (
            patch.dict(sys.modules, bot=guide),
            patch.dict("os.environ", BOTMESH_HANDLER_SECRET=secret),
        ):
            for code in re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL):
                exec(code, vars(guide))
        with patch.object(guide, "TestBot", lambda bot: TestBot(bot, timeout=TIMEOUT)):
            guide.OrderTest().test_an_order_survives_a_crash()
        with TestBot(guide.assistant, timeout=TIMEOUT) as test:
            test.user("ann").says("Hi").hears("Hello, world.")

        self.assertIsInstance(guide.app, FastAPI)
        port = free_port()
        server = uvicorn.Server(uvicorn.Config(guide.app, port=port, log_level="warning"))
        thread = threading.Thread(target=server.run, daemon=True)
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup(setattr, server, "should_exit", True)
        with closing(LocalNode(f"http://127.0.0.1:{port}/bot/", secret, timeout=TIMEOUT)) as node:
            node.start()
            ann = User(node, "ann")
            ann.says("/pay").hears("That is 20 EUR.").taps("Pay")
            ann.hears("Your receipt is R-1001.")
            ann.says("/ticket").hears("Your number is 1.")
            ann.uploads(b"four", "a.txt").hears("Your file has 4 bytes.")
            ann.says("/menu").hears("New this week").hears("What next?")
            ann.says("/refund").hears("How much?").says("0").hears("At least 1, please.")
            ann.says("5").signal("approved", True).hears("We are refunding 5 EUR.")
            ann.says("/checkout").hears("Pay at the door instead?").signal("paid").hears("Paid.")
