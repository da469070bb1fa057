"""The conformance bot, as clients/conformance/README.md specifies it."""

# ruff: noqa: D103

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator
from dataclasses import asdict
from urllib.parse import urlencode

from botmesh import (
    Bot,
    Content,
    Context,
    Conversation,
    NoAnswerError,
    NoRetry,
    OperationError,
    RetryAfter,
)
from botmesh._http import Node

gather_ms = os.environ.get("CONFORMANCE_GATHER_MS")
bot = Bot(
    keep_history=20,
    failure_message="failed",
    stop_on="stop",
    gather=int(gather_ms) / 1000 if gather_ms else None,
)
outside = Node(os.environ["CONFORMANCE_URL"], None)


async def call(what: str, key: str = "") -> str:
    answer = await outside.ask(
        "GET", f"/call?{urlencode({'what': what, 'key': key})}", {}, b"", 600
    )
    if answer.status != 200:
        raise RuntimeError(f"the call {what} responded with {answer.status}")
    return answer.body.decode()


def increment(ctx: Context) -> str:
    ctx.state["count"] = ctx.state.get("count", 0) + 1
    return f"count {ctx.state['count']}"


@bot.on_text("ping")
async def ping(ctx: Context) -> str:
    return "pong"


@bot.on_regex(r"^order (\d+)$")
async def order(ctx: Context) -> str:
    return f"order={ctx.match[1]}"


@bot.on_button("red")
async def red(ctx: Context) -> str:
    return "tapped red"


@bot.on_kind("location")
async def location(ctx: Context) -> str:
    assert ctx.message.location
    return f"at {ctx.message.location.latitude},{ctx.message.location.longitude}"


@bot.on_kind("document")
async def document(ctx: Context) -> str:
    return f"file {(await ctx.download()).decode()}"


@bot.on_command("count")
async def count(ctx: Context) -> None:
    await ctx.say(increment(ctx))


@bot.on_command("state")
async def state(ctx: Context) -> str:
    return json.dumps(ctx.state)


@bot.on_command("slow")
async def slow(ctx: Context) -> str:
    counted = increment(ctx)
    await ctx.say("before")
    await call("slow")
    return counted


@bot.on_command("say")
async def say(ctx: Context) -> None:
    try:
        await ctx.say(json.loads(ctx.args))
    except OperationError as error:
        await ctx.say(f"error {error.code}")


@bot.on_command("rich")
async def rich(ctx: Context) -> None:
    await ctx.say(Content.text("Pick").buttons({"Red": "red", "Blue": "blue"}))
    await ctx.say(Content.markdown("**bold**"))
    await ctx.say(Content.document(b"hello", "a.txt"))


@bot.on_command("gestures")
async def gestures(ctx: Context) -> str:
    await ctx.typing()
    await ctx.react("👍")
    return "done"


@bot.on_command("post")
async def post(ctx: Context) -> str:
    await ctx.post(*ctx.args.split(" ", 1))
    return "posted"


@bot.on_command("person")
async def person(ctx: Context) -> str:
    await ctx.hand_to_person()
    return "handed over"


@bot.on_handoff()
async def with_person(ctx: Context) -> str:
    return f"with person {ctx.text}"


@bot.on_command("back")
async def back(ctx: Context) -> str:
    await ctx.hand_back(ctx.args)
    return "handed back"


@bot.on_command("once")
async def once(ctx: Context) -> str:
    result = await ctx.once("pay", lambda key: call("once", key))
    await call("after")
    return f"paid {result}"


@bot.on_command("atmost")
async def at_most_once(ctx: Context) -> str:
    result = await ctx.at_most_once("mail", lambda key: call("atmost", key), default=None)
    return "unknown" if result is None else f"sent {result}"


@bot.on_command("stream")
async def stream(ctx: Context) -> str:
    async def pieces(key: str) -> AsyncIterator[str]:
        yield "one "
        yield await call("stream", key)

    result = await ctx.stream("answer", pieces, data=lambda: {"n": 1})
    await call("after")
    return json.dumps(asdict(result))


@bot.on_command("watch")
async def watch(ctx: Context) -> str:
    await ctx.say("watching")
    await call("watch")
    while not await ctx.is_stopped():  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    return "stopped"


@bot.on_command("note")
async def note(ctx: Context) -> str:
    await ctx.add_to_history("note", ctx.args)
    return "noted"


@bot.on_command("history")
async def history(ctx: Context) -> str:
    past = await ctx.history()
    return json.dumps([{"role": one.role, "text": one.text, "data": one.data} for one in past])


@bot.on_command("remind")
async def remind(ctx: Context) -> str:
    key, ms = ctx.args.split()
    await ctx.remind(key, f"reminder {key}", after=int(ms) / 1000)
    return "set"


@bot.on_command("unremind")
async def unremind(ctx: Context) -> str:
    await ctx.cancel_reminder(ctx.args)
    return "unset"


@bot.on_command("signal")
async def signal(ctx: Context) -> str:
    chat, value = ctx.args.split(" ", 1)
    await ctx.signal(chat, "go", json.loads(value))
    return "signaled"


@bot.on_command("add")
async def add(ctx: Context) -> str:
    return f"{ctx.args} {await ctx.shared(ctx.args).update(lambda n: n + 1, default=0)}"


@bot.on_command("fail")
async def fail(ctx: Context) -> None:
    ctx.state["count"] = -1
    await call("fail")
    raise NoRetry("as requested")


@bot.on_command("later")
async def later(ctx: Context) -> str:
    if ctx.attempt == 1:
        raise RetryAfter(1)
    return f"attempt {ctx.attempt}"


@bot.on_command("enter")
async def enter(ctx: Context) -> None:
    name, value = ctx.args.split(" ", 1)
    ctx.enter(name, json.loads(value))


@bot.on_message()
async def echo(ctx: Context) -> str:
    return "echo " + "+".join(message.text for message in ctx.messages)


@bot.conversation(cancel_on={"cancel": "canceled"})
async def form(c: Conversation) -> str:
    await c.say(f"hello {c.input}")
    name = await c.ask("name?")
    saved = await c.once("save", lambda key: call("form", key))
    age = await c.ask_number("age?", otherwise="a number, please")
    c.state["name"] = name
    return f"{name} {age} {saved}"


@bot.conversation()
async def offer(c: Conversation) -> str:
    text = await call("offer", "")
    return f"{await c.ask(text, **c.input)} to {text}"


@bot.conversation()
async def types(c: Conversation) -> None:
    answers = [
        (await c.ask_date("date?")).isoformat(),
        f"{await c.ask_time('time?'):%H:%M}",
        await c.confirm("confirm?"),
        await c.ask_choice("choice?", ["Tea", "Coffee"]),
        (await c.ask_location("location?")).latitude,
        (await c.ask_contact("contact?")).phone,
        (await c.download(await c.ask_file("file?"))).decode(),
    ]
    await c.say(json.dumps(answers))


@bot.conversation()
async def limits(c: Conversation) -> None:
    try:
        await c.say(str(await c.ask_number("number?", attempts=2)))
    except NoAnswerError as error:
        await c.say(error.reason)
    try:
        await c.say(await c.ask("quick?", timeout=0.3))
    except NoAnswerError as error:
        await c.say(error.reason)


@bot.conversation()
async def timer(c: Conversation) -> None:
    await c.say("sleeping")
    await c.sleep(c.input / 1000)
    await c.say("awake")
    c.enter(form, "again")


@bot.conversation(busy_message="busy")
async def wait(c: Conversation) -> str:
    await c.say("waiting")
    try:
        return f"got {json.dumps(await c.wait_for('go', timeout=c.input / 1000))}"
    except NoAnswerError as error:
        return error.reason


if __name__ == "__main__":
    bot.run()
