"""Run by `tests/handler/clients.rs`. Prints each action and its fencing token as a JSON line.

program.py count NODES SECRET CHAT TIMES    counts under the chat's turn
program.py hold NODES SECRET CHAT           takes the turn, and says when it is lost
program.py check NODES SECRET CHAT          does what `checks.py` has, and says what held
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from typing import Any

from checks import CHECKS

from botmesh import LeaseLostError, Mesh

# Turns that are asked for at once.
TOGETHER = 5


def tell(**what: Any) -> None:
    """Prints one line."""
    print(json.dumps(what), flush=True)


async def count(mesh: Mesh, chat: str, number: int) -> None:
    """Adds one to the number that all programs share."""
    async with mesh.turn(chat) as turn:
        start = time.monotonic_ns()
        counted = (await turn.checkpoint.load() or 0) + 1
        await turn.checkpoint.save(counted)
        end = time.monotonic_ns()
    tell(number=number, counted=counted, ticket=turn.ticket, fence=turn.fence, start=start, end=end)


async def hold(mesh: Mesh, chat: str) -> None:
    """Does nothing for as long as it may."""
    try:
        async with mesh.turn(chat) as turn:
            tell(fence=turn.fence)
            await asyncio.sleep(3600)
    except LeaseLostError as lost:
        tell(lost=time.monotonic_ns(), reason=lost.reason)


async def check(nodes: str, secret: str, chat: str) -> None:
    """Does each check with clients and a chat of its own."""
    # As its file reads while the group changes its secret.
    secrets = f"\n{secret}\nthe-next-secret-of-the-group\n"
    for number, holds in enumerate(CHECKS):
        async with (
            Mesh(nodes, secret=secrets, prefix="checks") as mesh,
            Mesh(nodes, secret=secrets, prefix="checks") as other,
        ):
            await holds(mesh, other, f"{chat}{number}")
        tell(held=holds.__name__)


async def main(what: str, nodes: str, secret: str, chat: str, times: str = "0") -> None:
    """Does what the command line says."""
    if what == "check":
        return await check(nodes, secret, chat)
    async with Mesh(
        nodes, secret=secret, prefix="clients", lease=3 if what == "hold" else 15
    ) as mesh:
        if what == "hold":
            await hold(mesh, chat)
        for first in range(0, int(times), TOGETHER):
            numbers = range(first, min(first + TOGETHER, int(times)))
            await asyncio.gather(*(count(mesh, chat, number) for number in numbers))


asyncio.run(main(*sys.argv[1:]))
