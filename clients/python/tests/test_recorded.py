"""A replay sees the same results and exceptions as the first run, and no value is corrupted."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from urllib.error import HTTPError
from uuid import uuid4
from zoneinfo import ZoneInfo

from pydantic import BaseModel, Field, SecretStr
from scripted import Declined, Scripted, bot_of

from botmesh import Context, Conversation, InvalidAnswerError, OperationError, UnstorableResult


class Size(str, Enum):
    LARGE = "large"


@dataclass(frozen=True)
class Receipt:
    total: Decimal
    day: date
    extra: Any = None


class Invoice(BaseModel):
    total: Decimal = Field(alias="Total")
    days: list[date]


class Login(BaseModel):
    token: SecretStr


DAY = date(2031, 4, 3)


class RecordedTest(Scripted):
    def replay_twice(self) -> None:
        """Answers `A?` from the transcript, and `B?` from the stored records."""
        self.ann.hears("A?").says("a").hears("B?")
        self.test.restart()
        self.ann.says("b").hears("ab")

    def test_exceptions_and_typed_results_are_equal_in_every_run(self) -> None:
        class Local(Exception):
            pass

        errors = [
            Declined("Visa", code=51),
            KeyError("tea"),
            Exception("plain", (1, 2)),
            FileNotFoundError(2, "No such file", "a.txt"),
            UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid"),
            json.JSONDecodeError("Expecting value", "x", 0),
            Local(Decimal("1.50")),
        ]
        results = [
            Receipt(Decimal("1.50"), DAY, {7: (Size.LARGE, {1})}),
            [Invoice(Total=Decimal("2.10"), days=[DAY])],
            datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Vienna")),
            {"a": time(7), "b": timedelta(1, 2, 3), "c": uuid4()},
            {"$botmesh": "decimal:Decimal", "value": "1"},
        ]
        runs = []

        def shown(error: Exception) -> str:
            names = ["args", "errno", "filename", "start", "lineno"]
            names += ["code"] * isinstance(error, Declined)
            return f"{error} {error!r} {[getattr(error, name, None) for name in names]}"

        async def talk(c: Conversation) -> str:
            seen = [repr(await c.once("result", self.call(one))) for one in results]
            for at, one in enumerate(errors):
                try:
                    await c.once(f"error {at}", self.call(one), errors=Local)
                except OperationError as error:
                    seen.append(shown(error) if isinstance(error, type(one)) else "another class")
            runs.append(seen)
            return await c.ask("A?") + await c.ask("B?")

        self.start(talk)
        self.replay_twice()
        self.assertEqual(self.calls, [*results, *errors])
        for run in runs:
            self.assertEqual(run, [*map(repr, results), *map(shown, errors)])

    def test_the_causes_of_an_exception_are_equal_in_every_run(self) -> None:
        outer, middle, inner = RuntimeError("bank"), Declined("Visa", code=51), KeyError("card")
        outer.__cause__, middle.__cause__ = middle, inner
        inner.__cause__ = inner  # A cycle must not prevent the recording.
        runs = set()

        async def talk(c: Conversation) -> str:
            try:
                await c.once("charge", self.call(outer))
            except RuntimeError as error:
                cause = error.__cause__
                runs.add(isinstance(cause, Declined) and (cause.code, repr(cause.__cause__)))
            return await c.ask("A?") + await c.ask("B?")

        self.start(talk)
        self.replay_twice()
        self.assertEqual(runs, {(51, "KeyError('card')")})

    def test_the_exception_of_a_stream_is_equal_in_every_run(self) -> None:
        async def model(key: str) -> AsyncIterator[str]:
            yield self.call(Declined("Visa", code=51))(key)

        async def talk(c: Conversation) -> Any:
            try:
                await c.stream("answer", model)
            except Declined as error:
                return await c.ask("A?", about=error.code) + await c.ask("B?")

        self.start(talk)
        self.replay_twice()
        self.assertEqual(len(self.calls), 1)

    def test_about_accepts_decimals_dates_and_dataclasses(self) -> None:
        async def talk(c: Conversation) -> Any:
            await c.confirm("Pay?", about=[price, DAY])
            return await c.once("charge", self.call("paid"), about=Receipt(price, DAY))

        price = Decimal("1.50")
        self.start(talk).hears("Pay?")
        price = Decimal("2.50")
        self.ann.says("yes").hears("Pay?")
        price = Decimal("2.5")
        self.ann.says("yes").hears("paid")

    def test_a_retry_with_another_price_holds(self) -> None:
        async def talk(c: Conversation) -> None:
            for price in (10, 11):
                with suppress(TimeoutError):
                    charge = c.once("charge", self.call(TimeoutError()), about=price)
                    await asyncio.wait_for(charge, 600)

        self.start(talk).hears("held").says("cancel").hears("Canceled.")
        self.assertEqual(len(self.calls), 1)

    def test_a_call_is_not_the_retry_of_its_failed_sibling(self) -> None:
        async def talk(c: Conversation) -> str:
            async def charge(name: str, about: Any, failed: asyncio.Event, waits: bool) -> None:
                if waits:
                    await failed.wait()
                for _ in range(2):
                    with suppress(KeyError):
                        await asyncio.wait_for(
                            c.once(name, self.call(KeyError()), about=about), 600
                        )
                failed.set()

            for name, one, other in [("plain", None, None), ("priced", 1, 2)]:
                failed = asyncio.Event()
                await asyncio.gather(
                    charge(name, one, failed, False), charge(name, other, failed, True)
                )
            return await c.ask("A?") + await c.ask("B?")

        self.start(talk)
        self.replay_twice()
        self.assertEqual([self.keys.index(key) for key in self.keys], [0, 0, 2, 2, 4, 4, 6, 6])

    def test_only_a_definite_failure_leads_to_a_new_key(self) -> None:
        outcomes = {"a": Declined("a", code=51), "b": TimeoutError(), "c": KeyError(), "d": "paid"}

        async def talk(c: Conversation) -> Any:
            while True:
                charge = self.call(outcomes[await c.ask("Card?")])
                try:
                    return await c.once("charge", charge, definite=KeyError)
                except (Declined, TimeoutError, KeyError) as error:
                    await c.say(type(error).__name__)

        self.start(talk, definite_errors=[Declined])
        for card, reply in zip("abcd", ["Declined", "TimeoutError", "KeyError", "paid"]):
            self.ann.hears("Card?").says(card).hears(reply)
        self.assertEqual([self.keys.index(key) for key in self.keys], [0, 1, 1, 3])

    def test_an_exception_with_a_live_attribute_is_caught_in_a_replay(self) -> None:
        headers: Any = Counter(retries=1)
        has_headers = []

        async def talk(c: Conversation) -> Any:
            try:
                await c.once("get", self.call(HTTPError("url", 402, "x" * 5000, headers, None)))
            except HTTPError as error:
                has_headers.append(getattr(error, "headers", None) is headers)
                return await c.ask(f"{error.code}?")

        self.start(talk).hears("402?").says("a").hears("a")
        self.assertEqual(has_headers, [True, False])

    def test_an_exception_that_cannot_be_rebuilt_holds_until_it_is_declared(self) -> None:
        class Local(Exception):
            pass

        async def talk(c: Conversation) -> Any:
            try:
                await c.once("charge", self.call(Local()))
            except Local:
                return await c.ask("Another card?")

        with self.assertLogs("botmesh", "ERROR"):
            self.start(talk).hears("Another card?").says("Visa").hears("held")
            self.test.deploy(bot_of(talk, errors=Local))
            self.ann.hears("Visa")

    def test_returns_converts_json_and_a_class_that_no_longer_fits_holds(self) -> None:
        cls = make_dataclass("Order", [("cups", int)])
        order = cls(2)

        async def talk(c: Conversation) -> str:
            plain = self.call([{"total": "1.50", "day": "2031-04-03"}])
            receipts = await c.once("receipts", plain, returns=list[Receipt])
            stored: Any = await c.once("order", self.call(order), returns=cls)
            return f"{await c.ask('A?')} {receipts[0].total * 2} {stored}"

        self.start(talk).hears("A?")
        cls = make_dataclass("Order", [("cups", int), ("tip", int)])
        with self.assertLogs("botmesh", "ERROR") as logs:
            self.ann.says("a").hears("held")
            cls = make_dataclass("Renamed", [("cups", int), ("tip", int, 0)])
            self.ann.hears("a 3.00 Renamed(cups=2, tip=0)")
        self.assertIn("result.tip", logs.output[0])

    def test_a_call_with_an_unstorable_result_has_not_failed_and_never_runs_again(self) -> None:
        async def talk(c: Conversation) -> str:
            await c.confirm("Pay?")
            try:
                await c.once("charge", self.call(result))
            except Exception:
                return "Payment failed"
            except UnstorableResult:
                if not is_fixed:
                    raise
            return "Paid"

        for result, text in [
            ({"a": [Receipt(Decimal(1), DAY, object())]}, "result['a'][0].extra"),
            ({7: 1, "7": 2}, "keys 7 and '7'"),
            (Login(token=SecretStr("secret")), "'token'"),
            ("\ud800", "surrogate"),
            ("x" * 70_000, "limit"),
        ]:
            is_fixed, self.calls, self.ann = False, [], self.user(text)
            with self.one_error(text):
                self.start(talk).hears("Pay?").says("yes").hears("failed")
            is_fixed = True
            self.ann.says("yes").hears("Paid")
            self.assertEqual(self.calls, [result])

    def test_invalid_state_input_and_shared_values_fail_once_with_their_path(self) -> None:
        async def talk(c: Conversation) -> None:
            c.state["day"] = await c.ask_date("Day?")

        async def route(ctx: Context) -> str:
            if ctx.text == "input":
                ctx.enter("talk", {"days": [DAY]})
            elif ctx.text == "shared":
                await ctx.shared("s").update(lambda _: {"n": float("nan")})
            elif ctx.text == "large shared":
                await ctx.shared("s").update(lambda _: "x" * 70_000)
            elif ctx.text == "large state":
                ctx.state = {"text": "x" * 300_000}
            cart = ctx.state.setdefault("cart", {})
            cart[7] = cart.get(7, 0) + 1
            return str(await ctx.once("lax", lambda _: {1: (Size.LARGE,), None: 2}))

        self.test.deploy(bot_of(talk, route))
        self.ann.says("add").hears("{'1': ['large'], 'null': 2}")
        paths = {"add": "state['cart']", "input": "input['days'][0]", "shared": "shared('s')['n']"}
        paths |= {"large shared": "limit is 65536", "large state": "limit is 262144"}
        for text, path in paths.items():
            with self.one_error(path):
                self.ann.says(text).hears("failed")
        with self.one_error("state['day']"):
            self.ann.says("/go").hears("Day?").says("2031-04-03").hears("failed")

    def test_concurrent_calls_keep_their_results_if_they_start_in_another_order(self) -> None:
        runs: list[Any] = []

        async def talk(c: Conversation) -> str:
            first_is_done = asyncio.Event()

            async def price(euros: int) -> Any:
                if euros == (3 if runs else 50):
                    await first_is_done.wait()
                recorded = await c.once("price", self.call(euros))
                first_is_done.set()
                return recorded

            runs.append(tuple(await asyncio.gather(price(3), price(50))))
            return await c.ask("A?") + await c.ask("B?")

        self.start(talk)
        self.replay_twice()
        self.assertEqual((set(runs), self.calls), ({(3, 50)}, [3, 50]))

    def test_a_new_call_waits_until_a_concurrent_one_has_claimed_its_record(self) -> None:
        async def route(ctx: Context) -> str:
            async def price(euros: int) -> Any:
                if (ctx.attempt, euros) == (1, 3):
                    return None
                return await ctx.once("price", self.call(euros))

            prices = await asyncio.gather(price(3), price(50))
            return f"{prices[0]:d} {prices[1]}"

        self.test.deploy(bot_of(route=route))
        with self.one_error("TypeError"):
            self.ann.says("prices").hears("3 50")
        self.assertEqual(self.calls, [50, 3])

    def test_a_timeout_around_a_call_takes_the_same_branch_in_every_run(self) -> None:
        runs: list[Any] = []

        async def hang(key: str) -> None:
            self.calls.append(len(runs))
            await asyncio.Event().wait()

        async def talk(c: Conversation) -> str:
            async def limited(name: str, call: Any, seconds: float) -> Any:
                try:
                    # A replay must not wait for the timeout again.
                    return await asyncio.wait_for(c.once(name, call), 600 if runs else seconds)
                except asyncio.TimeoutError:
                    return "late"

            both = await asyncio.gather(limited("slow", hang, 0.3), limited("queued", hang, 0.1))
            early = await limited("early", hang, 0.0001)
            runs.append((*both, early, await limited("fast", lambda _: "ok", 600)))
            return await c.ask("A?") + await c.ask("B?")

        self.start(talk)
        self.replay_twice()
        self.assertEqual(set(runs), {("late", "late", "late", "ok")})
        self.assertLessEqual(set(self.calls), {0})

    def test_parse_runs_once_for_each_answer_and_its_value_is_recorded(self) -> None:
        async def find(text: str) -> Receipt:
            self.calls.append(text)
            if Decimal(text) < 1:
                raise InvalidAnswerError("More, please.")
            return Receipt(Decimal(text), DAY)

        async def talk(c: Conversation) -> str:
            receipt = await c.ask("Total?", parse=find)
            return f"{receipt.total * await c.ask('Times?', parse=int, otherwise='Digits?')}"

        self.start(talk).hears("Total?").says("x").hears("Total?").says("0").hears("More, please.")
        self.ann.says("1.50").hears("Times?").says("x").hears("Digits?").says("2").hears("3.00")
        self.assertEqual(self.calls, ["x", "0", "1.50"])

    def test_simultaneous_shared_updates_need_one_attempt(self) -> None:
        users, arrived = [self.user(at) for at in range(20)], []

        async def route(ctx: Context) -> str:
            arrived.append(asyncio.Event())
            for event in arrived if len(arrived) >= len(users) else ():
                event.set()
            await arrived[-1].wait()
            return str(await ctx.shared("tickets").update(lambda n: n + 1, default=0))

        self.test.deploy(bot_of(route=route))
        for user in users:
            user.says("ticket")
        self.assertEqual({int(user.hears_any()["text"]) for user in users}, set(range(1, 21)))
        self.assertEqual(len(arrived), len(users))
