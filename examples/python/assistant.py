"""A shop assistant on any OpenAI-compatible endpoint.

It streams its answers, and refunds an order after the customer has confirmed. A large refund also
needs a manager's approval. Install the `openai` package, set `MODEL_URL`, `MODEL_NAME`, `MODEL_KEY`
and `BOTMESH_SIGNAL_TOKEN`, then run `botmesh up -- python assistant.py`.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import openai

from botmesh import Bot, Context, Conversation, NoAnswerError, NoRetry, RetryAfter

SYSTEM = (
    "You are the assistant of a tea shop. Answer briefly. "
    "The customer's orders are A17 (a teapot, 20 EUR) and B42 (a samovar, 500 EUR)."
)
PRICES = {"A17": 20, "B42": 500}
ORDER = {"type": "object", "properties": {"order": {"type": "string"}}}
REFUND = {"name": "refund", "description": "Refunds an order.", "parameters": ORDER}
TOOLS = {"tools": [{"type": "function", "function": REFUND}], "parallel_tool_calls": False}

# The defaults suit a local llama.cpp server. Botmesh retries, so the client does not.
client = openai.AsyncOpenAI(
    base_url=os.environ.get("MODEL_URL", "http://127.0.0.1:8080/v1"),
    api_key=os.environ.get("MODEL_KEY", "none"),
    max_retries=0,
)
bot = Bot(
    keep_history=40, gather=0.8, stop_on="stop", failure_message="Sorry, I cannot answer right now."
)


@bot.on_message()
async def answer(ctx: Context) -> None:
    """Streams the model's answer, and records its tool call with the text."""
    messages = [*await prompt(ctx), {"role": "user", "content": ctx.text}]
    call: dict[str, str] = {}
    result = await ctx.stream("answer", lambda _: chat(messages, call, **TOOLS), data=lambda: call)
    # There is no data if the user stopped the answer.
    if result.data:
        ctx.enter(run_tool, result.data)


@bot.conversation(
    cancel_on={"cancel": "Canceled."},
    busy_message="Your refund is being reviewed. Send `cancel` to withdraw it.",
)
async def run_tool(c: Conversation) -> None:
    """Runs the tool that the model called, and lets the model report the result."""
    call_id, function = c.input["id"], {key: c.input[key] for key in ("name", "arguments")}
    tool_calls = [{"id": call_id, "type": "function", "function": function}]
    call = {"role": "assistant", "content": "", "tool_calls": tool_calls}
    result = {"role": "tool", "tool_call_id": call_id, "content": await refund(c, **function)}
    messages = [*await prompt(c), call, result]
    await c.add_to_history("tool_call", call, call_id)
    await c.add_to_history("tool_result", result, call_id)
    await c.stream("report", lambda _: chat(messages, {}))


async def refund(c: Conversation, name: str, arguments: str) -> str:
    """The model only proposes a refund. The price comes from the shop, and people decide."""
    parsed = json.loads(arguments)
    order = str(parsed.get("order")) if isinstance(parsed, dict) else ""
    if name != "refund" or order not in PRICES:
        return "There is no such tool or order."
    euros = PRICES[order]
    if not await c.confirm(f"Refund {euros} EUR for order {order}?"):
        return "The customer declined the refund."
    if euros > 100:
        # The approval names this conversation, so a late one cannot approve another refund.
        request = f"review {order} for {c.chat}, conversation {c.id}"
        await c.once("review", lambda key: shop(key, request))
        await c.say("A manager will review your refund.")
        try:
            approved = await c.wait_for(f"approved-{order}", timeout=timedelta(hours=48))
        except NoAnswerError:
            approved = False
        if approved is not True:
            return "The manager did not approve the refund."
    await c.once("refund", lambda key: shop(key, f"refund {euros} EUR for {order}"), about=euros)
    return "The order was refunded."


async def shop(idempotency_key: str, request: str) -> None:
    """Stands in for the shop's own system."""
    print(f"shop: {request} (idempotency key {idempotency_key})", flush=True)


async def prompt(ctx: Context) -> list[Any]:
    """Returns the system message and the chat's history."""
    history = await ctx.history()
    past = [one.data if one.kind else {"role": one.role, "content": one.text} for one in history]
    return [{"role": "system", "content": SYSTEM}, *past]


async def chat(messages: list[Any], call: dict[str, str], **options: Any) -> AsyncIterator[str]:
    """Yields the text of a completion, and puts its first tool call into `call`."""
    model = os.environ.get("MODEL_NAME", "default")
    try:
        chunks = await client.chat.completions.create(
            model=model, messages=messages, stream=True, **options
        )
    except openai.APIStatusError as error:
        if error.status_code not in (408, 429) and error.status_code < 500:
            raise NoRetry(str(error)) from error
        if (delay := error.response.headers.get("retry-after", "")).isdecimal():
            raise RetryAfter(int(delay), str(error)) from error
        raise
    reason, has_text, first = None, False, None
    async with chunks:
        async for chunk in chunks:
            for choice in chunk.choices:
                for piece in choice.delta.tool_calls or []:
                    first = first or piece
                    if piece.function and piece.index == first.index:
                        call.setdefault("id", piece.id or "call")
                        call.setdefault("name", piece.function.name or "")
                        arguments = piece.function.arguments or ""
                        call["arguments"] = call.get("arguments", "") + arguments
                reason, text = choice.finish_reason or reason, choice.delta.content or ""
                has_text = has_text or bool(text.strip())
                yield text  # An empty piece counts as progress.
    if reason in ("length", "content_filter"):
        # A retry would probably end in the same way, so mark the answer instead.
        call.clear()
        yield "\n\n*(This answer was cut off.)*"
    elif call:
        json.loads(call["arguments"])  # Raises an error if the tool call is incomplete.
    elif reason is None or not has_text:
        raise RuntimeError("the model's answer is unfinished or empty")


if __name__ == "__main__":
    bot.run()
