"""What the SDK needs to know about a handler's asyncio tasks: their names, and who can cancel them.

asyncio has no public interface for the second question, so this module reads the callbacks of
futures and the stacks of coroutines. It ignores everything that it does not recognize.
"""

from __future__ import annotations

import asyncio
import gc
import hashlib
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from types import CoroutineType, MethodType
from typing import Any

# More iterations of the event loop than nested `gather` calls need to start their tasks.
ITERATIONS = 8
OWN_FILES = __file__.removesuffix("tasks.py")
# Both exist since Python 3.11.
TIMEOUT: Any = getattr(asyncio, "Timeout", ())
TASK_GROUP: Any = getattr(asyncio, "TaskGroup", ())


class Lane:
    """Names a task by its parent, its function and its order of creation, which replays repeat."""

    def __init__(
        self, name: str, running: set[asyncio.Future[Any]], parent: Lane | None = None
    ) -> None:
        self.name = name
        self.running = running
        """The unfinished tasks that the handler has created."""
        self.failed: list[tuple[str, tuple[str, ...]]] = parent.failed if parent else []
        """The name of each failed call of the handler, and the keys of its lane's `ancestry`."""
        self.ancestry: dict[str, int] = {**parent.ancestry} if parent else {}
        """The lanes from the root to this one, each with the number of failures at its start."""
        self.ancestry[name] = len(self.failed)
        self._children: dict[str, int] = {}

    def siblings(self, call: str) -> list[str]:
        """Returns the lanes in which this call has failed after this task had branched off."""
        return [
            path[-1]
            for at, (name, path) in enumerate(self.failed)
            if name == call
            and any(known <= at and own not in path for own, known in self.ancestry.items())
        ]

    def child(self, function: str) -> Lane:
        """Returns the lane of the next task that runs this function."""
        count = self._children[function] = self._children.get(function, 0) + 1
        path = f"{self.name}/{function}/{count}".encode()
        return Lane(hashlib.sha256(path).hexdigest()[:12], self.running, self)


lane: ContextVar[Lane | None] = ContextVar("botmesh_lane", default=None)


class _Factory:
    def __init__(self, previous: Any) -> None:
        self._create = previous or (
            lambda loop, code, **rest: asyncio.Task(code, loop=loop, **rest)
        )

    def __call__(self, loop: Any, code: Any, **options: Any) -> Any:
        parent = lane.get()
        if parent is None:
            return self._create(loop, code, **options)
        outside = lane.set(parent.child(getattr(code, "__qualname__", "")))
        try:
            task = self._create(loop, code, **options)
        finally:
            lane.reset(outside)
        parent.running.add(task)
        task.add_done_callback(parent.running.discard)
        return task


def name_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Gives each task that a handler creates its own lane. An existing task factory still runs."""
    previous = loop.get_task_factory()
    if not isinstance(previous, _Factory):
        loop.set_task_factory(_Factory(previous))


async def let_others_run() -> None:
    """Lets the tasks that are ready reach their next operation."""
    for _ in range(ITERATIONS):
        await asyncio.sleep(0)


@dataclass(frozen=True)
class Race:
    """An asyncio function that may stop waiting for a task. `expire` triggers its timeout."""

    name: str
    expire: Callable[[], object] | None = None
    has_expired: bool = False


async def races(root: object) -> list[Race]:
    """Returns the races around the current task, up to the handler's `root` task."""
    found: list[Race] = []
    # The stack of a task is visible only while that task is suspended.
    asyncio.get_running_loop().call_soon(found.extend, _around(asyncio.current_task(), root, set()))
    await asyncio.sleep(0)
    return found


def is_in_group_with(other: object) -> bool:
    """Returns whether the current task and another running one belong to the same task group."""

    def groups(task: object) -> set[object]:
        callbacks = getattr(task, "_callbacks", None) or ()
        owners = (getattr(callback, "__self__", None) for callback, _ in callbacks)
        return {owner for owner in owners if isinstance(owner, TASK_GROUP)}

    current = asyncio.current_task()
    return current is not other and bool(groups(current) & groups(other))


def _around(future: Any, root: object, seen: set[int], group: object = None) -> Iterator[Race]:
    if future is None or id(future) in seen:
        return
    seen.add(id(future))
    for manager in _context_managers(future):
        if manager is group:
            break
        if isinstance(manager, TIMEOUT) and manager.when() is not None:
            name = "asyncio.timeout or asyncio.wait_for"
            yield Race(name, partial(_expire, manager), manager.expired())
    if future is root:
        return
    for callback, _ in getattr(future, "_callbacks", None) or ():
        owner, cells = getattr(callback, "__self__", None), _closure(callback)
        if getattr(getattr(callback, "func", None), "__name__", "") == "_release_waiter":
            yield Race("asyncio.wait_for", callback, _has_expired(callback.args[0]))
            yield from _around(callback.args[0], root, seen)
        elif "return_when" in cells:
            is_first = cells["return_when"] == asyncio.FIRST_COMPLETED and cells.get("counter") != 1
            if is_first or cells.get("timeout_handle"):
                yield Race("asyncio.wait")
            yield from _around(cells.get("waiter"), root, seen)
        elif isinstance(owner, asyncio.Task):
            yield from _around(owner, root, seen)
        elif isinstance(owner, TASK_GROUP):
            yield from _around(getattr(owner, "_parent_task", None), root, seen, owner)
        else:  # `gather` and `shield`
            yield from _around(cells.get("outer"), root, seen)


def _has_expired(waiter: Any) -> bool:
    """Returns whether the timer of a `wait_for` has fired, in Python 3.11 and earlier."""
    for callback, _ in waiter._callbacks or ():
        for code in _coroutines(getattr(callback, "__self__", None)):
            if getattr(code, "cr_code", None) is asyncio.wait_for.__code__:
                timer = code.cr_frame.f_locals.get("waiter")
                return timer is None or (timer.done() and not timer.cancelled())
    return False


def _coroutines(task: Any) -> Iterator[Any]:
    code = task.get_coro() if isinstance(task, asyncio.Task) else None
    while code is not None:
        yield code
        code = getattr(code, "cr_await", None)


def _expire(timeout: Any) -> None:
    if not timeout.expired():
        timeout.reschedule(0)


def _context_managers(task: Any) -> Iterator[Any]:
    """Yields the managers of a suspended task's open `async with` blocks, outermost first."""
    for code in _coroutines(task):
        # The SDK's own coroutines, which are most of the stack, open no timeouts or task groups.
        if type(code) is CoroutineType and code.cr_code.co_filename.startswith(OWN_FILES):
            continue
        stack = gc.get_referents(code)
        for item in stack:
            if type(item) is MethodType and getattr(item, "__name__", "") == "__aexit__":
                yield item.__self__
        # Since Python 3.14, the method and its object are separate items.
        for method, manager in zip(stack, stack[1:]) if sys.version_info >= (3, 14) else ():
            if callable(method) and method is getattr(type(manager), "__aexit__", None):
                yield manager


def _closure(callback: Any) -> dict[str, Any]:
    if getattr(callback, "__module__", "") != "asyncio.tasks":
        return {}
    cells = getattr(callback, "__closure__", None) or ()
    return {callback.__code__.co_freevars[at]: cell.cell_contents for at, cell in enumerate(cells)}
