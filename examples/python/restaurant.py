"""A restaurant bot that takes bookings. The same code runs on every platform.

Run `botmesh up -- python restaurant.py`, open one of the printed URLs and type `book`. Set
`STAFF_CHAT` to the key of the staff's chat, for example `telegram:-100123`. Without it, the staff
commands and the handoff are disabled.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from datetime import date, datetime, time, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

from botmesh import Bot, Content, Context, Conversation

ZONE = ZoneInfo("Europe/Vienna")
HOURS = [time(hour) for hour in range(18, 22)]
PLAN = Path(__file__).parent.parent / "plan.png"
# There is no default: anyone could open a well-known chat id in the chat page.
STAFF = os.environ.get("STAFF_CHAT")

bot = Bot(time_zone=ZONE.key, failure_message="Something went wrong. Please call us.")


def today() -> date:
    """Returns the restaurant's date."""
    return datetime.now(ZONE).date()


def label(day: date) -> str:
    """Formats a date as `Sat 3 Apr`."""
    return f"{day:%a} {day.day} {day:%b}"


async def ask_day(c: Conversation) -> date:
    """Asks for a future day, and suggests the next seven."""
    # A question must be the same in every run, even after midnight, so the date is recorded.
    first = await c.once("today", lambda _: today(), returns=date)
    days = [first + timedelta(days=ahead) for ahead in range(1, 8)]
    return await c.ask_date(
        Content.text("Which day?").buttons({label(day): day.isoformat() for day in days}),
        check=lambda day: None if day > today() else "We take bookings from tomorrow. Which day?",
    )


async def ask_hour(c: Conversation) -> time:
    """Asks for one of the seatings."""
    objection = "We seat guests on the hour, from 18:00 to 21:00. What time?"
    return await c.ask_time(
        Content.text("What time?").buttons(f"{hour:%H:%M}" for hour in HOURS),
        check=lambda hour: None if hour in HOURS else objection,
    )


async def ask_guests(c: Conversation) -> int:
    """Asks for the size of the party."""
    objection = "We have tables for one to eight. How many guests?"
    return await c.ask_number(
        "How many guests?", check=lambda n: None if 1 <= n <= 8 else objection
    )


@bot.conversation(cancel_on={"stop": "Maybe later."})
async def booking(c: Conversation) -> None:
    """Fills in a booking, lets the guest correct it, and stores it."""
    day, hour, guests = await ask_day(c), await ask_hour(c), await ask_guests(c)
    name = await c.ask("What is your name?")
    phone = await c.ask("And your phone number?")
    while True:
        line = f"{label(day)}, {hour:%H:%M}: {name}, {guests} guests, {phone}"
        part = await c.ask_choice(
            f"{line}. Is that right?", ["Yes", "Day", "Time", "Guests", "Name"]
        )
        if part == "Yes":
            break
        if part == "Day":
            day = await ask_day(c)
        elif part == "Time":
            hour = await ask_hour(c)
        elif part == "Guests":
            guests = await ask_guests(c)
        else:
            name = await c.ask("What is your name?")

    await c.shared(day.isoformat()).update(lambda lines: {**lines, c.chat: line}, default={})
    reminder = datetime.combine(day, hour, ZONE) - timedelta(hours=3)
    await c.remind("visit", f"See you at {hour:%H:%M}, {name}!", at=reminder)
    plan = Content.photo(PLAN.read_bytes(), "plan.png")
    await c.say(plan.caption("Booked. The green table is yours."))


@bot.on_text("book", "table")
async def book(ctx: Context) -> None:
    """Starts a booking."""
    ctx.enter(booking)


@bot.on_text("human", "person")
async def to_a_person(ctx: Context) -> str:
    """Hands the chat to the staff."""
    if not STAFF:
        return "Please call us."
    await ctx.hand_to_person()
    return "A member of our team will reply here."


@bot.on_handoff()
async def forward(ctx: Context) -> None:
    """Forwards a guest's message to the staff."""
    if STAFF:
        await ctx.post(STAFF, f"{ctx.chat}: {ctx.text}")


@bot.on_message()
async def explain(ctx: Context) -> Content:
    """Answers everything else."""
    text = "I book tables. For anything else, ask for a person."
    return Content.text(text).buttons(["Book", "Person"])


def staff_command(name: str) -> Callable[[Callable[[Context], Awaitable[str | None]]], None]:
    """Registers a command that only the staff's chat can use."""

    def register(handler: Callable[[Context], Awaitable[str | None]]) -> None:
        @bot.on_command(name)
        async def guarded(ctx: Context) -> Content | str | None:
            # In a group chat, the key ends with the participant.
            is_staff = ":".join(ctx.chat.split(":")[:2]) == STAFF
            return await handler(ctx) if is_staff else await explain(ctx)

    return register


@staff_command("list")
async def list_bookings(ctx: Context) -> str:
    """Lists a day's bookings: `/list` or `/list 2027-01-31`."""
    lines = await ctx.shared(ctx.args or today().isoformat()).get({})
    return "\n".join(lines.values()) or "No bookings."


@staff_command("answer")
async def answer(ctx: Context) -> str | None:
    """Replies to a guest: `/answer telegram:4711 Yes, we do.`"""
    guest, _, text = ctx.args.partition(" ")
    if not text:
        return "Usage: /answer CHAT TEXT"
    await ctx.post(guest, text)
    return None


@staff_command("done")
async def done(ctx: Context) -> None:
    """Returns a guest's chat to the bot: `/done telegram:4711`"""
    await ctx.hand_back(ctx.args)


if __name__ == "__main__":
    bot.run()
