"""Interprets generated conversations with the Python SDK, as `memory.rs` does in Rust."""

import asyncio
import json
import os

from botmesh import Bot, NoAnswerError, NoRetry

NAMES = json.loads(os.environ["NAMES"])
bot = Bot(failure_message="Failed.")


class Declined(Exception):
    pass


async def world(chat, charge=None):
    """Fetches the chat's code, or sends a charge to its bank."""
    method, body = ("POST", json.dumps(charge)) if charge else ("GET", "")
    reader, writer = await asyncio.open_connection(*os.environ["WORLD"].split(":"))
    try:
        head = f"{method} /{chat} HTTP/1.0\r\ncontent-length: {len(body)}\r\n\r\n"
        writer.write((head + body).encode())
        return json.loads((await reader.read()).partition(b"\r\n\r\n")[2])
    finally:
        writer.close()


async def pay(c, step, item, report, inputs):
    async def charge(key):
        response = await world(c.chat, {"key": key, "item": item, "report": report})
        if response == "paid":
            return f"paid:{key}"
        errors = {"declined": Declined, "unknown": TimeoutError, "fatal": NoRetry}
        raise errors.get(response, RuntimeError)(key)

    about = [step["price"], item, inputs] if step["has_about"] else None
    for _ in range(step["attempts"]):
        try:
            return await c.once(step["text"], charge, about=about, definite=(Declined,))
        except Declined as error:
            caught = f"declined:{error}"
        except TimeoutError as error:
            caught = f"unknown:{error}"
    return caught


async def receive(c, step, timeout):
    options = {
        "timeout": step["has_timeout"] and timeout,
        "about": step["has_about"] and step["price"],
        "id": step["id"],
        "formerly": step["formerly"],
    }
    wait = c.ask if step["kind"] == "ask" else c.wait_for
    try:
        return await wait(step["text"], **{name: value for name, value in options.items() if value})
    except NoAnswerError:
        return "timeout"


async def interpret(c):
    code, facts, inputs = await world(c.chat), [], []
    for step in code["steps"]:
        report = {"conversation": c.id, "at": step["revision"], "facts": facts}
        if step["kind"] == "call":
            calls = [pay(c, step, item, report, inputs) for item in step["items"]]
            if len(calls) == 1:
                results = [await calls[0]]
            else:
                results = await asyncio.gather(*calls, return_exceptions=True)
            for item, result in zip(step["items"], results):
                if isinstance(result, BaseException):
                    raise result
                facts.append([step["revision"], item, result])
            continue
        await c.say(json.dumps(report))
        if step["kind"] == "sleep":
            await c.sleep(code["sleep"])
            continue
        value = await receive(c, step, code["timeout"])
        if value == code["poison"]:
            raise NoRetry("a bug")
        inputs.append(value)
        facts.append([step["revision"], 0, value])
    return json.dumps({"conversation": c.id, "facts": facts})


@bot.on_text("start")
async def start(ctx):
    ctx.enter(NAMES[ctx.chat])


@bot.on_message()
async def route(ctx):
    return f"Routed {ctx.text}"


for name in NAMES.values():
    bot.conversation(name=name, cancel_on={"/cancel": "Canceled."})(interpret)
bot.run()
