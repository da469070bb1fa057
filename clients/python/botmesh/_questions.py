"""The options and result types of questions."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Optional, Protocol, TypedDict, TypeVar, Union, cast, overload

from ._content import Sendable
from ._json import Duration

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
U = TypeVar("U")
A = TypeVar("A", covariant=True)
F = TypeVar("F", bound=Callable[..., Any])
Names = Union[str, Sequence[str]]
Check = Callable[[T], Union[Optional[str], Awaitable[Optional[str]]]]
"""Returns the text that explains why an answer is invalid, or `None` to accept the answer."""


@dataclass(frozen=True)
class Signal:
    """A signal that ended a question with `or_signal`.

    It is false, so that `if await c.confirm(.., or_signal=..)` never mistakes it for a yes.
    """

    name: str
    value: Any

    def __bool__(self) -> bool:
        return False


class AskOptions(TypedDict, total=False):
    """The options of every question."""

    attempts: int
    """Raises `NoAnswerError` after this many invalid answers."""
    timeout: Duration
    """Raises `NoAnswerError` if the user does not answer in time."""
    otherwise: str
    """The reply to an answer of the wrong type."""
    id: str
    """Names the question, so that its wording can change while users are in the conversation."""
    about: Any
    """The JSON data that the answer refers to. If it changes, the question is asked again.

    With an `id`, the default is the numbers in the question's text.
    """
    formerly: Names
    """The question's earlier texts. An answer to one of them still counts."""


class Question(Protocol[A]):
    """A method that asks a question. `parse` and `or_signal` change the type of its result."""

    @overload
    async def __call__(
        self, question: Sendable, *, check: Check[A] | None = None, **options: Unpack[AskOptions]
    ) -> A: ...
    @overload
    async def __call__(
        self,
        question: Sendable,
        *,
        parse: Callable[[A], Awaitable[U]],
        check: Check[A] | None = None,
        **options: Unpack[AskOptions],
    ) -> U: ...
    @overload
    async def __call__(
        self,
        question: Sendable,
        *,
        parse: Callable[[A], U],
        check: Check[A] | None = None,
        **options: Unpack[AskOptions],
    ) -> U: ...
    @overload
    async def __call__(
        self,
        question: Sendable,
        *,
        or_signal: Names,
        check: Check[A] | None = None,
        **options: Unpack[AskOptions],
    ) -> A | Signal: ...
    @overload
    async def __call__(
        self,
        question: Sendable,
        *,
        parse: Callable[[A], Awaitable[U]],
        or_signal: Names,
        check: Check[A] | None = None,
        **options: Unpack[AskOptions],
    ) -> U | Signal: ...
    @overload
    async def __call__(
        self,
        question: Sendable,
        *,
        parse: Callable[[A], U],
        or_signal: Names,
        check: Check[A] | None = None,
        **options: Unpack[AskOptions],
    ) -> U | Signal: ...


def must_be_awaited(method: F) -> F:
    """Registers the coroutine of each call, so that the turn notices if it never starts."""

    @functools.wraps(method)
    def register(self: Any, *arguments: Any, **options: Any) -> Any:
        code = method(self, *arguments, **options)
        self._operations.waits.append(code)
        return code

    # `unittest.mock` must still recognize the method as asynchronous.
    if hasattr(inspect, "markcoroutinefunction"):
        inspect.markcoroutinefunction(register)
    else:
        vars(register)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return cast(F, register)


def asks(method: Callable[..., Coroutine[Any, Any, T]]) -> Question[T]:
    """Gives a method the signature of a question."""
    return cast("Question[T]", must_be_awaited(method))
