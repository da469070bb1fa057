"""The trivial handler that the benchmark measures."""

from botmesh import Bot, Context

bot = Bot()


@bot.on_message()
async def echo(ctx: Context) -> str:
    """Replies in the response, without an operation."""
    return f"echo: {ctx.text}"


if __name__ == "__main__":
    bot.run()
