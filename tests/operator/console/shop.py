"""A shop in several versions. The arguments are the version and the file that lists its effects."""

import os
import sys

import botmesh

VERSION, EFFECTS = sys.argv[1:]
bot = botmesh.Bot()


def effect(line: str) -> str:
    with open(EFFECTS, "a") as file:
        print(line, file=file)
    return "private receipt"


@bot.on_message()
async def start(ctx: botmesh.Context) -> None:
    ctx.enter(pay)


@bot.conversation(name="buy" if VERSION == "renamed" else "pay")
async def pay(c: botmesh.Conversation) -> None:
    if VERSION == "broken":
        raise ValueError(f"private bug, check={os.environ.get('BOTMESH_DEPLOY_CHECK')}")
    await c.ask("Pay 90?" if VERSION == "repriced" else "Pay 10?")
    await c.once("charge", effect)
    if VERSION == "extended":
        await c.once("notify", effect)
    await c.ask("Where to?")
    await c.say("Shipped.")


bot.run()
