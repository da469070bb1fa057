"""A bot that takes an order and echoes all other messages."""

import botmesh

bot = botmesh.Bot()


@bot.on_text("order")
async def start_order(ctx: botmesh.Context) -> None:
    ctx.enter(order)


# The cluster stores each answer, so the conversation continues after a crash or a deploy.
@bot.conversation(cancel_on={"cancel": "Canceled."})
async def order(c: botmesh.Conversation) -> None:
    drink = await c.ask_choice("What would you like?", ["Tea", "Coffee"])
    cups = await c.ask_number("How many?")
    await c.say(f"{cups} x {drink}, coming up.")


@bot.on_message()
async def echo(ctx: botmesh.Context) -> None:
    await ctx.say(f"You said: {ctx.text}")


if __name__ == "__main__":
    bot.run()
