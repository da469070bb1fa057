"""A conversation stays correct if its code changes, its code fails, or it becomes long."""

from __future__ import annotations

import asyncio
import os
from typing import Any

from scripted import TIMEOUT, Scripted, bot_of

from botmesh import Context, Conversation, NoAnswerError, NoRetry, RetryAfter, TooLongError
from botmesh.testing import TestBot

# The default keeps the test short. A conversation supports at least 1,000 checked answers.
ANSWERS = int(os.environ.get("TEST_CHECKED_ANSWERS", "40"))
# Likewise, it supports at least 200 long answers with a call each.
LONG_ANSWERS = int(os.environ.get("TEST_LONG_ANSWERS", "5"))


class ChangeTest(Scripted):
    def test_a_yes_does_not_count_for_another_price(self) -> None:
        async def talk(c: Conversation) -> Any:
            if await c.confirm(f"Pay {price}?", formerly="Pay 10?"):
                return f"Charged {await c.once('charge', self.call(price), about=price)}"

        price = 10
        self.start(talk).hears("Pay 10?")
        price = 90
        self.ann.says("yes").hears("Pay 90?")
        self.assertEqual(self.calls, [])
        self.ann.says("yes").hears("Charged 90")

    def test_swapped_questions_do_not_swap_answers(self) -> None:
        questions = ["From?", "To?"]

        async def talk(c: Conversation) -> str:
            return str(await asyncio.gather(*(c.ask(text) for text in questions)))

        self.start(talk).hears("From?")
        questions.reverse()
        self.ann.says("Graz").hears("To?").says("Linz").hears("From?")
        self.ann.says("Graz").hears("['Linz', 'Graz']")

    def test_a_change_before_a_payment_holds_and_keeps_the_answer_and_the_signal(self) -> None:
        def version(text: str, sleeps: bool = False, **options: Any) -> Any:
            async def talk(c: Conversation) -> str:
                if sleeps:
                    await c.sleep(6)
                amount = await c.ask_number(text, **options)
                paid = await c.once("charge", self.call(amount))
                street = await c.ask("Street?")
                await c.say("Waiting")
                return f"{amount} {paid} {street} {await c.wait_for('paid')}"

            return talk

        ann, bob, eve = self.start(version("How much?")), self.user("bob"), self.user("eve")
        for user in (ann, bob.says("/go"), eve.says("/go")):
            user.hears("How much?").says("10").hears("Street?")
        bob.says("Ring").hears("Waiting")
        self.test.deploy(bot_of(version("How much, please?")))
        ann.says("500").hears("held")
        bob.signal("paid", "R-2").hears("held")
        self.test.deploy(bot_of(version("How much?", sleeps=True)))
        eve.says("Ring").hears("held")
        self.test.deploy(bot_of(version("How much, please?", formerly=["Sum?", "How much?"])))
        ann.hears("Waiting").signal("paid", "R-1").hears("10 10 500 R-1")
        bob.hears("10 10 Ring R-2")
        eve.hears("Waiting")
        self.assertEqual(self.calls, [10] * 3)

    def test_a_removed_conversation_is_held_until_it_is_back(self) -> None:
        async def talk(c: Conversation) -> str:
            return await c.ask("Name?")

        bob, bot = self.user("bob"), bot_of(talk)
        self.test.deploy(bot)
        for user in (self.ann, bob):
            user.says("/go").hears("Name?")
        del bot._conversations["talk"]
        with self.assertLogs("botmesh", "ERROR"):
            self.ann.says("Ann").hears("held")
            bob.says("Bob").hears("held").says("cancel").hears("Canceled.")
            bob.says("hi").hears("idle {}")
            self.test.deploy(bot_of(talk))
            self.ann.hears("Ann")

    def test_a_deploy_check_identifies_itself(self) -> None:
        async def talk(c: Conversation) -> str:
            self.calls.append(c.is_deploy_check)
            return await c.ask("Name?")

        # The check would also replay the conversations of other tests.
        with TestBot(bot_of(talk), timeout=TIMEOUT) as self.test:
            self.user("ann").says("/go").hears("Name?")
            command = self.test._node._command
            url = command[command.index("--handler-url") + 1]
            self.assertIn("1 continue", self.operate("deploy", "check", "--handler-url", url))
        self.assertEqual(self.calls, [False, True])

    def test_a_deploy_applies_new_options(self) -> None:
        async def talk(c: Conversation) -> str:
            return await c.ask("Name?")

        old, new = bot_of(), bot_of()
        old.conversation(name="form")(talk)
        new.conversation(name="form", cancel_on={"quit": "Bye."})(talk)
        with TestBot(old, timeout=TIMEOUT) as test:
            ann = test.user("ann").says("/go form").hears("Name?")
            test.deploy(new)
            ann.says("quit").hears("Bye.")

    def test_a_signal_in_time_beats_the_timeout_although_the_code_after_it_fails(self) -> None:
        async def talk(c: Conversation) -> str:
            await c.once("order", lambda _: asyncio.to_thread(lambda: self.ann.signal("paid").chat))
            try:
                await c.wait_for("paid", timeout=0.5)
            except NoAnswerError:
                return "expired"
            if c.attempt == 1:
                raise RetryAfter(1)
            return "shipped"

        self.start(talk).hears("shipped")

    def test_a_call_keeps_its_key_after_a_dead_letter(self) -> None:
        outcomes = [NoRetry("down"), TimeoutError(), "Paid"]

        async def talk(c: Conversation) -> Any:
            while await c.confirm("Pay?"):
                try:
                    return await c.once("charge", lambda key: self.call(outcomes.pop(0))(key))
                except TimeoutError:
                    await c.say("No response.")

        with self.one_error("down"):
            self.start(talk).hears("Pay?").says("yes").hears("failed")
        self.ann.says("yes").hears("No response.").hears("Pay?").says("yes").hears("Paid")
        self.assertEqual(self.keys, self.keys[:1] * 3)

    def test_a_retried_dead_letter_does_not_answer_another_question(self) -> None:
        errors = [NoRetry("down")]

        async def talk(c: Conversation) -> str:
            cups = await c.ask_number("Cups?")
            if errors:
                raise errors.pop()
            return f"{cups} cups, tip {await c.ask_number('Tip?')}"

        def dead_letters() -> set[str]:
            return {line.split()[0] for line in self.operate("dead", "list").splitlines()[1:]}

        earlier = dead_letters()
        with self.one_error("down"):
            self.start(talk).hears("Cups?").says("200").hears("failed")
        self.ann.says("200").hears("Tip?")
        self.operate("dead", "retry", *dead_letters() - earlier)
        # The rejected retry can send another failure notice, before or after the reply.
        reply = self.ann.says("1").hears_any()
        if reply["text"] == "failed":
            reply = self.ann.hears_any()
        self.assertEqual(reply["text"], "200 cups, tip 1")

    def test_a_cancel_word_ends_a_chain_of_short_sleeps(self) -> None:
        async def talk(c: Conversation) -> None:
            if not c.input:
                await c.say("Polling")
            await c.sleep(0.2)
            c.enter("talk", True)

        self.start(talk).hears("Polling").says("cancel").hears("Canceled.")
        self.ann.says("hi").hears("idle {}")

    def test_many_checks_long_answers_and_large_results_survive_a_restart(self) -> None:
        answers = ["x" * 3750] * 40 + [str(at) for at in range(40, ANSWERS)]

        async def talk(c: Conversation) -> str:
            texts = [await c.ask("More?", check=self.calls.append) for _ in answers]
            polls = [await c.once("poll", lambda _: "x" * 60_000) for _ in range(10)]
            return f"{await c.ask('Last?')} {texts == answers} {len(''.join(polls))}"

        self.start(talk)
        for answer in answers:
            self.ann.hears("More?").says(answer)
        self.ann.hears("Last?")
        self.test.restart()
        self.ann.says("a").hears("a True 600000")
        self.assertEqual(self.calls, answers)

    def test_long_answers_with_a_call_each_survive_a_restart(self) -> None:
        answers = [f"{at:x>4000}" for at in range(LONG_ANSWERS)]

        async def talk(c: Conversation) -> str:
            saved = [await c.once("save", self.call(await c.ask("More?"))) for _ in answers]
            return f"{await c.ask('Last?')} {saved == answers}"

        self.start(talk)
        for answer in answers:
            self.ann.hears("More?").says(answer)
        self.ann.hears("Last?")
        self.test.restart()
        self.ann.says("a").hears("a True")
        self.assertEqual(self.calls, answers)

    def test_a_check_finds_a_skipped_call_and_its_user_is_not_asked_to_start_again(self) -> None:
        async def talk(c: Conversation) -> None:
            await c.confirm("Pay?")
            if not self.calls:
                await c.once("charge", self.call(10))
            await c.ask("Street?")

        with TestBot(bot_of(talk), timeout=TIMEOUT) as self.test:
            ann, bob = (self.user(name).says("/go").hears("Pay?") for name in ("ann", "bob"))
            ann.says("yes").hears("Street?")
            command = self.test._node._command
            url = command[command.index("--handler-url") + 1]
            report = self.operate("deploy", "check", "--allow-held", "--handler-url", url)
            self.assertIn('skips the started call "charge"', report)
            self.operate("conversation", "end", "talk")
            self.assertIn("contact us", ann.hears_any()["text"])
            self.assertIn("start again", bob.hears_any()["text"])

    def test_a_limit_raises_an_error_that_the_code_can_catch(self) -> None:
        async def route(ctx: Context) -> str:
            try:
                while True:
                    await ctx.once("poll", lambda _: "x" * 60_000)
            except TooLongError as error:
                return f"retry: {error.retry}"

        self.test.deploy(bot_of(route=route))
        self.ann.says("poll").hears("retry: False")
