"""The nemesis's handler. Its argument is a control file that names the current fault of its node."""

import asyncio
import os
import sys
import time
from pathlib import Path

CONTROL = Path(sys.argv[1])

# This precedes the SDK's import, so that a loop of failed starts uses little CPU time.
if CONTROL.read_text() == "FailAtStartup":
    sys.exit("injected failure at startup")
CONTROL.with_suffix(".pid").write_text(str(os.getpid()))

import botmesh  # noqa: E402

bot = botmesh.Bot()


def inject_fault() -> None:
    while (fault := CONTROL.read_text()) in ("Block", "BlockBriefly"):
        time.sleep(0.1)
    if fault == "CrashOnTurn":
        os._exit(1)
    if fault == "Raise":
        raise OSError("injected local error")
    if fault == "DatabaseDown":
        raise botmesh.ServiceDown("database")


def count(state: dict[str, int], number: str) -> str:
    """Returns the reply, whose numbers are equal if each earlier message took effect once."""
    state["count"] = state.get("count", 0) + 1
    return f"message {number} count {state['count']}"


@bot.conversation()
async def timer(c: botmesh.Conversation) -> str:
    await c.sleep(2)
    inject_fault()
    return count(c.state, c.input)


@bot.on_message()
async def answer(ctx: botmesh.Context) -> str | None:
    inject_fault()
    match ctx.text.split():
        case ["return", number]:
            return count(ctx.state, number)
        case ["say", number]:
            # Faults strike running turns, both before and after their reply.
            await asyncio.sleep(0.3)
            await ctx.say(count(ctx.state, number))
            await asyncio.sleep(0.3)
        case ["timer", number]:
            ctx.enter(timer, number)
        case ["probe"]:
            return CONTROL.stem
        case ["PoisonCrash"]:
            os._exit(1)
        case ["PoisonHang"]:
            time.sleep(3600)
    return None


bot.run()
