"""The bot of tests/handler/outages.rs. Its database is down while the file `down` exists."""
# ruff: noqa: D103

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from botmesh import Bot, Context, Conversation, NoRetry, ServiceDown

bot = Bot(outages=ConnectionError, failure_message="FAILED")


def query(label: str) -> str:
    with Path("queries").open("a") as log:
        log.write(f"{label}\n")
    if Path("down").exists():
        raise ConnectionRefusedError("no database")
    return "saved"


async def pieces(_: str) -> AsyncIterator[str]:
    yield query("stream")


def checkout() -> None:
    raise NoRetry("no address")


@bot.conversation()
async def order(c: Conversation) -> str:
    if await c.ask("What?") == "bug":
        checkout()
    with contextlib.suppress(Exception):
        return await c.once("save", lambda key: query(f"order {key}"))
    return "swallowed"


@bot.on_message()
async def route(ctx: Context) -> None:
    if ctx.text == "order":
        ctx.enter(order)
        return
    if ctx.text == "bug":
        checkout()
    elif ctx.text == "declared":
        query("declared")
    elif ctx.text == "raised":
        try:
            query("raised")
        except OSError as error:
            raise ServiceDown("handler", error) from None
    elif ctx.text == "stream":
        await ctx.stream("answer", pieces)
    await ctx.say(f"{ctx.text} {ctx.attempt}")


bot.run()
