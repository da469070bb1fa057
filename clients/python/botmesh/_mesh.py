"""The client and its session.

A session is the cluster's record that this program is alive. All turns and leader leases belong to
the session and end with it. The next request then opens a new session.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import ssl
from collections.abc import Awaitable, Coroutine
from types import TracebackType
from typing import Any, Callable, TypeVar

from ._held import PATIENCE, Acquiring, Checkpoint, Held, within
from ._keys import canonical
from ._lease import Lease, now
from ._nodes import ATTEMPT, Nodes, escape
from .errors import BotmeshError, CoordinationUnavailableError, LeaseLostError, RefusedError

T = TypeVar("T")

# How long one request waits for a grant. A node that vanished is noticed after it.
POLL = 10.0
# How often a lead or lock that another has is asked for.
RETRY = 1.0


class Turn(Held):
    """The exclusive right to process one chat.

    If `previous_holder` differs from `session`, another process may have changed the chat, so
    discard any data that you have cached for it.
    """

    ticket: int
    session: int
    previous_holder: int | None
    checkpoint: Checkpoint


class _Session:
    def __init__(self, nodes: Nodes, number: int, lease: Lease) -> None:
        self.number, self.lease = number, lease
        # Leads that tasks of this program have, take or give back.
        self.leads: set[str] = set()
        self._nodes = nodes

    async def ask(self, method: str, path: str, key: str, **how: Any) -> Any:
        """Asks for as long as the session lives: only then does a lost answer matter."""
        try:
            return (await self._nodes.ask(method, path, key=key, left=self.lease.left, **how))[0]
        except RefusedError as refusal:
            if refusal.code != "session_expired":
                raise
            self.lease.lose("superseded")
        except CoordinationUnavailableError:
            pass
        raise LeaseLostError(key, None, self.lease.lost or "expired")


class Mesh:
    """A client for a Botmesh cluster.

    `nodes` holds the addresses of the cluster listeners, as a list or a comma-separated string.
    `secret` is the cluster secret. `prefix` is a namespace that isolates this program's keys from
    those of other programs. If the program is unresponsive for `lease` seconds, it loses its turns
    and leader leases. `tls` is the SSL context for `https://` addresses.
    """

    def __init__(
        self,
        nodes: str | list[str],
        *,
        secret: str,
        prefix: str,
        lease: float = 15.0,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._nodes = Nodes(nodes, secret, prefix, tls)
        self._lease = lease
        self._opening: asyncio.Future[_Session] | None = None
        # The last ticket that was asked for, by chat.
        self._asked: dict[str, asyncio.Future[Any]] = {}
        self._locks: set[Lease] = set()
        self._stopped = False
        # Those who wait for something; done as soon as the client is stopped.
        self._waiting: set[asyncio.Future[None]] = set()
        # The loop keeps no hold of its tasks.
        self._tasks: set[asyncio.Future[Any]] = set()

    async def start(self) -> None:
        """Opens the session, which detects a wrong address or secret early.

        Call it again to reuse the client after `stop()`.
        """
        self._stopped = False
        await self._session("session")

    async def stop(self) -> None:
        """Ends the session and everything that it holds. Waiting calls raise `LeaseLostError`."""
        self._stopped = True
        for waiting in self._waiting:
            if not waiting.done():
                waiting.set_result(None)
        opening, self._opening = self._opening, None
        for lock in list(self._locks):
            lock.lose("stopped")
        with contextlib.suppress(BotmeshError):
            if opening is not None:
                await self._close(await opening)
        self._nodes.close()

    async def __aenter__(self) -> Mesh:
        await self.start()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.stop()

    def turn(self, key: str, *, wait: float = 120.0) -> Acquiring[Turn]:
        """Waits up to `wait` seconds for a chat's turn. Turns are granted in request order."""
        return Acquiring(lambda: self._turn(canonical(key), wait))

    def lead(self, name: str, *, wait: float | None = None) -> Acquiring[Held]:
        """Waits to become the leader for `name`, for up to `wait` seconds if that is set."""
        return Acquiring(lambda: self._once_free(name, wait, lambda: self._lead(name)))

    async def try_lead(self, name: str) -> Held | None:
        """Becomes the leader for `name`, or returns `None` if any task or process already is."""
        return await self._take(name, self._lead(name))

    def lock(self, key: str, *, ttl: float = 30.0, wait: float | None = None) -> Acquiring[Held]:
        """Waits for a distributed lock, for up to `wait` seconds if that is set.

        The lock is renewed while it is held, and expires within `ttl` seconds of a crash.
        """
        return Acquiring(lambda: self._once_free(key, wait, lambda: self._lock(key, ttl)))

    async def try_lock(self, key: str, *, ttl: float = 30.0) -> Held | None:
        """Acquires a distributed lock, or returns `None` if it is already held."""
        return await self._take(key, self._lock(key, ttl))

    def checkpoint(self, key: str) -> Checkpoint:
        """Returns the checkpoint for `key`. During a turn, use `turn.checkpoint` instead."""
        return Checkpoint(self._nodes, canonical(key))

    # ---------------------------------------------------------------------------------- sessions

    def _assert_runs(self, key: str) -> None:
        if self._stopped:
            raise LeaseLostError(key, None, "stopped")

    def _patience(self) -> Callable[[], float]:
        """How long to ask for what no lease bounds; no longer once the client is stopped."""
        left = within(PATIENCE)
        return lambda: 0.0 if self._stopped else left()

    async def _session(self, key: str) -> _Session:
        self._assert_runs(key)
        opening = self._opening
        if opening is None or (
            opening.done() and (opening.exception() or not opening.result().lease.left())
        ):
            opening = self._opening = self._spawn(self._open())
        return await asyncio.shield(opening)

    async def _open(self) -> _Session:
        sent = now()
        said, _ = await self._nodes.ask(
            "POST",
            "/sessions",
            key="session",
            left=self._patience(),
            body={"lease_ms": round(self._lease * 1000)},
            once=True,
        )
        number, lease = said["session"], Lease(sent, said["lease_ms"] / 1000)

        async def renew(left: Callable[[], float], attempt: float) -> float:
            path = f"/sessions/{number}/renew"
            said, _ = await self._nodes.ask("POST", path, key="session", left=left, attempt=attempt)
            return float(said["valid_ms"]) / 1000

        lease.keep(renew)
        return _Session(self._nodes, number, lease)

    async def _close(self, session: _Session) -> None:
        idle = not session.lease.on_loss
        session.lease.lose("stopped")
        # Tasks that were interrupted may still be at it: others wait until the lease ends.
        if idle:
            path = f"/sessions/{session.number}"
            await self._nodes.ask("DELETE", path, key="session", left=within(ATTEMPT))

    # ------------------------------------------------------------------------------------- turns

    async def _turn(self, key: str, wait: float) -> Turn:
        # One ticket of a chat is asked for after the other, so that they are in order of the calls.
        asked = self._spawn(self._ticket(key, self._asked.get(key)))
        self._asked[key] = asked
        asked.add_done_callback(lambda _: self._asked.get(key) is asked and self._asked.pop(key))
        granted = self._spawn(self._granted(key, asked))

        def why() -> str:
            if asked.done():
                others = "another caller holds it or is ahead in the queue"
                return f"the turn was not granted within {wait:g} s: {others}"
            return f"could not join the queue within {wait:g} s: {self._nodes.obstacle(key)}"

        try:
            return await self._wait(key, granted, wait, why)
        except BaseException:
            granted.cancel()
            self._spawn(self._withdraw(asked))
            raise

    async def _ticket(
        self, key: str, before: asyncio.Future[Any] | None
    ) -> tuple[_Session, dict[str, Any]]:
        if before is not None:
            await asyncio.wait([before])
        session = await self._session(key)
        body = {"session": session.number, "key": key}
        return session, await session.ask("POST", "/turns", key, body=body, once=True)

    async def _granted(
        self, key: str, asked: asyncio.Future[tuple[_Session, dict[str, Any]]]
    ) -> Turn:
        session, said = await asyncio.shield(asked)
        path = f"/turns/{said['ticket']}"
        while not said["granted"]:
            waiting = f"{path}?wait_ms={round(POLL * 1000)}"
            said = await session.ask("GET", waiting, key, attempt=POLL + ATTEMPT)
        turn = Turn(
            key, said["fence"], session.lease, lambda: self._end_turn(session, said["ticket"])
        )
        turn.ticket, turn.session = said["ticket"], session.number
        turn.previous_holder = said["previous_holder"]
        turn.checkpoint = Checkpoint(self._nodes, key, turn)
        return turn

    async def _end_turn(self, session: _Session, ticket: int) -> None:
        await _quietly(session.ask("DELETE", f"/turns/{ticket}?session={session.number}", "turn"))

    async def _withdraw(self, asked: asyncio.Future[tuple[_Session, dict[str, Any]]]) -> None:
        """Gives back a ticket that nobody waits for any more, as soon as its number is known."""
        try:
            session, said = await asked
        except BotmeshError:
            return
        await self._end_turn(session, said["ticket"])

    # --------------------------------------------------------------------------- leads and locks

    async def _lead(self, name: str) -> Held | None:
        session = await self._session(name)
        # The group gives a lead again to the session that has it; here two tasks are two.
        if name in session.leads:
            return None
        session.leads.add(name)
        path, mine = f"/leads/{escape(name)}", {"session": session.number}

        async def give_back() -> None:
            await _quietly(
                session.ask("DELETE", f"{path}?session={session.number}", name, once=True)
            )
            session.leads.discard(name)

        try:
            said = await session.ask("POST", path, name, body=mine, once=True)
        except RefusedError as refusal:
            session.leads.discard(name)
            if refusal.code == "held":
                return None
            raise
        return Held(name, said["fence"], session.lease, give_back)

    async def _lock(self, key: str, ttl: float) -> Held | None:
        self._assert_runs(key)
        sent, path, ttl_ms = now(), f"/locks/{escape(key)}", round(ttl * 1000)
        try:
            said, _ = await self._nodes.ask(
                "POST", path, key=key, left=self._patience(), body={"ttl_ms": ttl_ms}, once=True
            )
        except RefusedError as refusal:
            if refusal.code == "held":
                return None
            raise
        token, lease = said["token"], Lease(sent, said["ttl_ms"] / 1000)

        async def renew(left: Callable[[], float], attempt: float) -> float:
            body = {"token": token, "ttl_ms": ttl_ms}
            said, _ = await self._nodes.ask(
                "POST", f"{path}/renew", key=key, left=left, attempt=attempt, body=body
            )
            return float(said["ttl_ms"]) / 1000

        async def give_back() -> None:
            # Not renewed meanwhile, so it ends in any case.
            lease.end()
            self._locks.discard(lease)
            asking = self._nodes.ask(
                "DELETE", f"{path}?token={escape(token)}", key=key, left=lease.left
            )
            await _quietly(asking)

        lease.keep(renew)
        self._locks.add(lease)
        lease.on_loss.append(lambda: self._locks.discard(lease))
        return Held(key, said["fence"], lease, give_back)

    async def _once_free(
        self, key: str, wait: float | None, take: Callable[[], Coroutine[Any, Any, Held | None]]
    ) -> Held:
        left = within(float("inf") if wait is None else wait)
        late = f"not acquired within {wait or 0:g} s"
        while True:
            try:
                # What is asked for is given the time to be answered, however short the wait.
                held = await self._take(key, take(), max(left(), ATTEMPT), late)
                if held is not None:
                    return held
            except (CoordinationUnavailableError, LeaseLostError) as error:
                if left() <= 0 or error.reason == "stopped":
                    raise
            if left() <= 0:
                why = f"{late}: {self._nodes.obstacle(key, 'another caller holds it')}"
                raise CoordinationUnavailableError(key, "timeout", why)
            pause = min(left(), RETRY * random.uniform(0.5, 1))
            await self._wait(key, self._spawn(asyncio.sleep(pause)))

    async def _take(
        self,
        key: str,
        taking: Coroutine[Any, Any, Held | None],
        time: float | None = None,
        late: str = "",
    ) -> Held | None:
        """Goes on if the caller gives up, as it may have been done, and then gives it back."""
        task = self._spawn(taking)
        try:
            return await self._wait(key, task, time, lambda: f"{late}: {self._nodes.obstacle(key)}")
        except BaseException:
            self._spawn(_give_back(task))
            raise

    async def _wait(
        self,
        key: str,
        work: asyncio.Future[T],
        time: float | None = None,
        why: Callable[[], str] = str,
    ) -> T:
        """What `work` brings. It goes on if the time ends first, or the client is stopped."""
        stopped: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.add(stopped)
        try:
            both: list[asyncio.Future[Any]] = [work, stopped]
            await asyncio.wait(both, timeout=time, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._waiting.discard(stopped)
        if stopped.done():
            raise LeaseLostError(key, None, "stopped")
        if not work.done():
            raise CoordinationUnavailableError(key, "timeout", why())
        return work.result()

    def _spawn(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)

        def ended(task: asyncio.Future[Any]) -> None:
            self._tasks.discard(task)
            # Whoever waits is told; the loop need not complain where nobody does.
            if not task.cancelled():
                task.exception()

        task.add_done_callback(ended)
        return task


async def _give_back(taking: asyncio.Future[Held | None]) -> None:
    held = None
    with contextlib.suppress(BotmeshError):
        held = await taking
    if held is not None:
        await held.release()


async def _quietly(work: Awaitable[Any]) -> None:
    """For what gives something back: where that cannot be done, it ends with its lease."""
    with contextlib.suppress(BotmeshError):
        await work
