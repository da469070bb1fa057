"""How long this program may act on what the group has given it.

The group ends a lease no sooner than its length after it *took* the last renewal. This program
cannot know when that was; it knows when it sent the renewal, which is earlier. So it counts from
there, gives up a margin before the end, for clocks that run apart, and asks the clock at every act:
timers stand still while the machine sleeps, and only wake who waits.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable
from typing import Callable

from .errors import CoordinationUnavailableError, RefusedError

# CLOCK_BOOTTIME runs on while the machine sleeps. Where it is missing, the monotonic clock does.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
# How soon after a sleep of the machine an ended lease is noticed by those who only wait.
TICK = 0.25

Renew = Callable[[Callable[[], float], float], Awaitable[float]]


def now() -> float:
    """Seconds on a clock that no one sets."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


def margin(length: float) -> float:
    """How long before a lease's end its holder gives up."""
    return length / 3 if length < 1 else max(length / 10, 0.25)


class Lease:
    """A lease, from the instant before it was asked for. Once lost it stays lost."""

    def __init__(self, sent: float, length: float) -> None:
        self.lost: str | None = None
        self.on_loss: list[Callable[[], None]] = []
        self._sent, self._length = sent, length
        self._tasks: list[asyncio.Task[None]] = []

    def left(self) -> float:
        """Seconds for which this program may still act; once zero, always zero. For any thread."""
        left = self._sent + self._length - margin(self._length) - now()
        return 0.0 if self.lost else max(left, 0.0)

    def lose(self, reason: str) -> None:
        """Ends it here, and tells all who act under it."""
        if self.lost is None:
            self.lost = reason
            self.end()
            for tell in list(self.on_loss):
                tell()

    def keep(self, renew: Renew) -> None:
        """Renews it every third of its length, until it is lost or ended. `renew` is told how long
        it may try, and how long one attempt may take; it returns the length granted."""
        self._tasks = [
            asyncio.ensure_future(self._renew(renew)),
            asyncio.ensure_future(self._watch()),
        ]

    def end(self) -> None:
        """No longer renews it."""
        for task in self._tasks:
            task.cancel()

    async def _renew(self, renew: Renew) -> None:
        while self.left():
            await asyncio.sleep(max(self._sent + self._length / 3 - now(), 0))
            await self._renew_once(renew)

    async def _renew_once(self, renew: Renew) -> None:
        sent, third = now(), self._length / 3
        try:
            # After a third it is begun anew, so that it counts from later. A node drops a renewal
            # that took it longer than one attempt may: it would stretch a dead program's lease.
            length = await renew(lambda: min(self.left(), sent + third - now()), min(third, 1))
        except CoordinationUnavailableError:
            return
        except RefusedError as refusal:
            if refusal.code in ("session_expired", "stale_token"):
                self.lose("superseded")
            # Else a node that is set up otherwise, say.
            await asyncio.sleep(TICK)
            return
        # What was confirmed too late changes nothing: another may have it already.
        if self.left():
            self._sent, self._length = sent, length

    async def _watch(self) -> None:
        while True:
            left = self.left()
            if not left:
                return self.lose("expired")
            await asyncio.sleep(min(left, TICK))
