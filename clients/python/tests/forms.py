"""The handler that `botmesh bench handler --forms` measures."""

from botmesh import Bot, Context, Conversation

bot = Bot()


@bot.on_command("form")
async def start_form(ctx: Context) -> None:
    """Starts a form with the given number of questions."""
    ctx.enter(form, int(ctx.args))


@bot.conversation()
async def form(c: Conversation) -> None:
    """Sends one reply to each answer."""
    for number in range(c.input):
        await c.ask(f"Question {number + 1}?")
    await c.say("Thanks.")


@bot.on_command("ticket")
async def ticket(ctx: Context) -> str:
    """Updates a value that all chats share."""
    number = await ctx.shared("tickets").update(lambda last: last + 1, default=0)
    return f"Ticket {number}"


@bot.on_message()
async def echo(ctx: Context) -> str:
    """Replies in the response, without an operation."""
    return f"echo: {ctx.text}"


if __name__ == "__main__":
    bot.run()
