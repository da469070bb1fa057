"""Ordinary asyncio control flow works in a conversation, or fails at once and names the fix."""

from __future__ import annotations

import asyncio
import sys
import threading
import unittest
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any
from unittest.mock import patch

from scripted import TIMEOUT, Scripted, bot_of

from botmesh import (
    Content,
    Context,
    Conversation,
    ConversationEnded,
    NoAnswerError,
    OperationError,
    Signal,
)
from botmesh._http import Node

needs_task_groups = unittest.skipIf(sys.version_info < (3, 11), "needs Python 3.11")


async def in_group(*coroutines: Any) -> list[Any]:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(one) for one in coroutines]
    return [task.result() for task in tasks]


class ControlFlowTest(Scripted):
    def test_a_question_ends_with_the_first_of_answer_signal_and_timer(self) -> None:
        async def talk(c: Conversation) -> str:
            await c.say(str(await c.confirm("Cash?", or_signal="paid", timeout=600)))
            first = await c.ask_choice("Tip?", {"One": 1}, or_signal=["paid", "void"], timeout=600)
            assert isinstance(first, Signal) and not first
            try:
                return str(await c.ask("Quick?", or_signal="paid", timeout=0.1))
            except NoAnswerError as error:
                return f"{first.name} {first.value} {error.reason}"

        self.start(talk).hears("Cash?").says("yes").hears("True").hears("Tip?")
        self.ann.signal("void", 7).hears("Quick?").hears("void 7 timed_out")

    def test_a_failed_call_is_retried_after_a_sibling_but_not_after_its_cleanup(self) -> None:
        def pay(key: str) -> Any:
            return self.call(ConnectionError("down") if not self.calls else "paid")(key)

        async def beside(c: Conversation) -> str:
            await asyncio.gather(c.once("charge", pay), c.once("other", lambda _: None))
            return "done"

        async def before(c: Conversation) -> None:
            try:
                await c.once("charge", pay)
            finally:
                await c.once("release", self.call("released"))

        with self.assertLogs("botmesh", "ERROR"):
            self.start(beside).hears("done")
            self.calls.clear()
            self.start(before).hears("failed").says("hi").hears("idle {}")
        self.assertEqual(self.calls[1:], ["released"])

    def test_a_race_around_a_wait_fails_at_once(self) -> None:
        async def wait_for(c: Conversation) -> None:
            await asyncio.wait_for(c.ask("A?"), 600)

        async def nested(c: Conversation) -> None:
            await asyncio.wait_for(asyncio.gather(c.sleep(60), c.ask("A?")), 600)

        async def first(c: Conversation) -> None:
            tasks = [asyncio.create_task(c.wait_for("paid")), asyncio.create_task(c.sleep(1))]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*tasks, return_exceptions=True)

        async def timeout(c: Conversation) -> None:
            async with asyncio.timeout(600):
                await c.ask("A?")

        async def group(c: Conversation) -> None:
            async with asyncio.timeout(600):
                await in_group(c.ask("A?"))

        for talk in [wait_for, nested, first] + [timeout, group] * hasattr(asyncio, "timeout"):
            self.ann = self.user(talk.__name__)
            with self.one_error("`timeout=`", "`or_signal=`"):
                self.start(talk).hears("failed")

    def check_concurrent_questions(self, together: Any) -> None:
        async def talk(c: Conversation) -> str:
            async def item(name: str) -> str:
                try:
                    await c.once("reserve", self.call(name))
                    return await c.ask(f"{name}?") + await c.ask("Size?")
                finally:
                    await c.once("release", self.call(f"-{name}"))

            return str(await together(item("tea"), item("cake"), c.ask("Name?")))

        self.start(talk).hears("Name?").says("Ann").hears("tea?").says("1").hears("cake?").says("2")
        self.ann.hears("Size?").says("S").hears("Size?").says("L").hears("['1S', '2L', 'Ann']")
        self.ann.says("/go").hears("Name?").says("Ann").hears("tea?").says("cancel")
        self.ann.hears("Canceled.").says("hi").hears("idle {}")
        self.assertEqual(self.calls, ["tea", "cake", "-tea", "-cake"] * 2)

    def test_questions_and_cleanup_work_in_gather(self) -> None:
        self.check_concurrent_questions(asyncio.gather)

    @needs_task_groups
    def test_questions_and_cleanup_work_in_a_task_group(self) -> None:
        self.check_concurrent_questions(in_group)

    def test_a_cancel_word_and_a_timeout_run_cleanup_and_commit_state(self) -> None:
        async def talk(c: Conversation) -> None:
            c.enter("talk")
            await c.once("hold", self.call("hold"))
            try:
                await c.ask("Name?")
            except Exception:
                await c.say("caught")
            except ConversationEnded as ended:
                c.state["end"] = ended.reason
                await c.ask("Why?")
            finally:
                await c.say(await c.once("release", self.call("released")))

        self.start(talk).hears("Name?")
        self.test.restart()
        self.ann.says("cancel").hears("Canceled.").hears("released")
        self.ann.says("hi").hears("idle {'end': 'canceled'}")
        self.ann.says("/go brief").hears("Name?").hears("released")
        self.ann.says("hi").hears("idle {'end': 'timed_out'}")
        self.assertEqual(self.calls, ["hold", "released"] * 2)

    def test_a_question_that_is_never_awaited_fails_before_a_call_or_the_end(self) -> None:
        async def charges(c: Any) -> None:
            if c.confirm("Pay?"):
                await c.once("charge", self.call(10))

        async def returns(c: Any) -> str:
            return "Paid" if c.confirm("Pay?") else "Not paid"

        for talk in (charges, returns):
            with self.one_error("`c.confirm(..)` was never awaited"):
                self.start(talk).hears("failed")
        self.assertEqual(self.calls, [])

    def test_a_late_call_is_reported_and_cancels_only_its_task(self) -> None:
        may_run, has_ended = threading.Event(), threading.Event()
        tasks: list[asyncio.Task[None]] = []

        async def route(ctx: Context) -> str:
            async def late() -> None:
                await asyncio.to_thread(may_run.wait, TIMEOUT)
                await ctx.once("charge", self.call(10))

            if not tasks:
                tasks.append(asyncio.create_task(late()))
                tasks[0].add_done_callback(lambda _: has_ended.set())
            return f"canceled: {tasks[0].cancelled()}"

        self.test.deploy(bot_of(route=route))
        with self.one_error("late `once_begin`"):
            self.ann.says("a").hears("canceled: False")
            may_run.set()
            has_ended.wait(TIMEOUT)
        self.ann.says("b").hears("canceled: True")
        self.assertEqual(self.calls, [])

    def test_a_route_sees_the_waiting_conversation_and_names_it_in_a_signal(self) -> None:
        async def talk(c: Conversation) -> str:
            await c.say(f"check: {c.is_deploy_check}")
            return f"shipped {await c.wait_for('paid')}"

        async def route(ctx: Context) -> str:
            if not ctx.waiting:
                return "none"
            with suppress(OperationError):
                await ctx.signal(ctx.chat, "paid", 10, conversation="earlier")
            await ctx.signal(ctx.chat, "paid", 900, conversation=ctx.waiting.id)
            return ctx.waiting.name

        self.start(talk, route).hears("check: False").says("pay").hears("talk").hears("shipped 900")
        self.ann.says("pay").hears("none")

    def test_a_signal_during_the_first_call_arrives(self) -> None:
        async def talk(c: Conversation) -> Any:
            async def charge(key: str) -> None:
                await asyncio.to_thread(self.ann.signal, "paid", "R-1", conversation=c.id)

            await c.once("charge", charge)
            return await c.wait_for("paid")

        self.start(talk).hears("R-1")

    def test_a_double_tap_on_a_single_use_button_charges_once(self) -> None:
        async def route(ctx: Context) -> Any:
            if ctx.message.choice:
                return await ctx.once("charge", self.call(ctx.message.choice.id))
            return Content.text("Menu").buttons(["Pay"], single_use=True)

        self.test.deploy(bot_of(route=route))
        self.ann.says("menu").hears("Menu").taps("Pay").taps("Pay").says("menu").hears("Pay")
        self.assertIn("button", self.ann.hears_any()["text"])
        self.ann.hears("Menu").taps("Pay").hears("Pay")
        self.assertEqual(len(self.calls), 2)

    def test_a_conversation_sees_that_its_stream_was_stopped(self) -> None:
        async def source(key: str) -> AsyncIterator[str]:
            yield "one"
            await asyncio.Event().wait()

        async def talk(c: Conversation) -> str:
            await c.stream("answer", source)
            return await c.ask(f"{await c.is_stopped()}?")

        self.start(talk).sees_preview("one").says("stop").hears("one").hears("True?")
        self.ann.says("a").hears("a")

    def test_an_answer_needs_no_request_for_earlier_operations_or_the_next_question(self) -> None:
        async def talk(c: Conversation) -> str:
            await c.typing()
            await c.say(await c.once("greeting", lambda _: "Hello"))
            await c.shared("visits").update(lambda n: n + 1, default=0)
            return await c.ask("A?") + await c.ask("B?")

        self.start(talk).hears("Hello").hears("A?")
        with patch.object(Node, "ask", autospec=True, side_effect=Node.ask) as request:
            self.ann.says("a").hears("B?").says("b").hears("ab")
        request.assert_not_called()

    def test_a_rejected_operation_is_also_rejected_in_a_replay(self) -> None:
        async def talk(c: Conversation) -> Any:
            try:
                await c.say({"txet": "a"})
            except OperationError as error:
                await c.say(error.code)
                return await c.ask("A?")

        self.start(talk).hears("invalid").hears("A?").says("a").hears("a")
