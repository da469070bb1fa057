"""The bot: its routes, its conversations and its options."""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Literal, Optional, TypeVar, Union

from ._app import App, Receive, Scope, Send
from ._content import MediaKind, Sendable, content_json
from ._context import Context
from ._conversation import Conversation
from ._exceptions import Declared, ErrorTypes
from ._json import STATE_BYTES_MAX, Duration, check, check_stored, milliseconds, present
from ._operations import Mismatch, Operations
from ._secret import Secret
from .errors import NoRetry

Handler = Callable[[Context], Awaitable[Optional[Sendable]]]
ConversationHandler = Callable[[Conversation], Awaitable[Optional[Sendable]]]
H = TypeVar("H", bound=Handler)
C = TypeVar("C", bound=ConversationHandler)
F = TypeVar("F", bound=Callable[..., Any])
Kind = Union[MediaKind, Literal["text", "location", "contact", "choice"]]

COMMAND = re.compile(r"\s*/([^\s@]+)(?:@\S*)?(?:\s+(.*))?", re.DOTALL)


class Bot:
    """A bot whose handlers run in this process. It is also an ASGI application.

    `secret` verifies the nodes' requests, and defaults to `BOTMESH_HANDLER_SECRET`, or else to
    the contents of `BOTMESH_HANDLER_SECRET_FILE`, which is reloaded. `keep_history`
    is the number of messages that `history()` returns. `failure_message` is sent if every attempt
    fails. `timeout` limits one run of a handler. With `gather`, messages that arrive within that
    duration of each other are handled in one turn. The words in `stop_on` stop a running answer.
    `time_zone` is the IANA name of the zone in which answers such as "tomorrow" are read. With
    `require_mention`, messages in group chats are ignored unless they address the bot.
    `held_message` replaces the notice that the user of a held conversation receives. `errors` and
    `definite_errors` are added to the `errors` and `definite` of every `once`. The exception
    classes in `outages` act like `ServiceDown`.

    A handler can return content, which is sent as its last reply.
    """

    def __init__(
        self,
        *,
        secret: str | None = None,
        keep_history: int | None = None,
        failure_message: str | None = None,
        timeout: Duration | None = None,
        gather: Duration | None = None,
        stop_on: str | Iterable[str] = (),
        time_zone: str | None = None,
        require_mention: bool = False,
        held_message: str | None = None,
        errors: ErrorTypes = (),
        definite_errors: ErrorTypes = (),
        outages: ErrorTypes = (),
    ) -> None:
        self._secret = Secret.configured(secret)
        self._outages = Declared().plus(outages, ()).errors
        self._options = present(
            keep_history=keep_history,
            failure_message=failure_message,
            timeout_ms=milliseconds(timeout),
            gather_ms=milliseconds(gather),
            stop_on=[stop_on] if isinstance(stop_on, str) else list(stop_on),
            time_zone=time_zone,
            require_mention=require_mention or None,
            held_message=held_message,
        )
        self._declared = Declared().plus(errors, definite_errors)
        self._routes: list[tuple[Callable[[Context], object], Handler]] = []
        self._special: dict[str, Handler] = {}
        self._not_gathered: list[str] = []
        self._conversations: dict[str, tuple[ConversationHandler, dict[str, Any]]] = {}
        self._mounted: App | None = None

    def on_text(self, *texts: str) -> Callable[[H], H]:
        """Handles any of these texts. Case, extra whitespace and a final `.!?` are ignored."""
        wanted = {_normal(text) for text in _strings("on_text", texts)}
        self._not_gathered += texts
        return self._route(lambda ctx: _normal(ctx.text) in wanted)

    def on_command(self, *names: str) -> Callable[[H], H]:
        """Handles `/name`, `/name args` and `/name@your_bot`. The arguments are in `ctx.args`."""
        wanted = [name.removeprefix("/").casefold() for name in _strings("on_command", names)]
        self._not_gathered += [f"/{name}" for name in wanted]

        def matches(ctx: Context) -> bool:
            found = COMMAND.fullmatch(ctx.text)
            if not found or found[1].casefold() not in wanted:
                return False
            ctx.args = (found[2] or "").strip()
            return True

        return self._route(matches)

    def on_regex(self, pattern: str | re.Pattern[str]) -> Callable[[H], H]:
        """Handles text that contains a match of the pattern. The match is in `ctx.match`."""
        compiled = re.compile(pattern)

        def matches(ctx: Context) -> object:
            ctx._match = compiled.search(ctx.text)
            return ctx._match

        return self._route(matches)

    def on_kind(self, *kinds: Kind) -> Callable[[H], H]:
        """Handles messages with any of these types of content, such as `photo` or `location`."""
        _strings("on_kind", kinds)
        return self._route(lambda ctx: any(message.kind in kinds for message in ctx.messages))

    def on_button(self, *ids: str) -> Callable[[H], H]:
        """Handles a tap on a button or list row with any of these ids."""
        _strings("on_button", ids)
        return self._route(lambda ctx: ctx.message.choice and ctx.message.choice.id in ids)

    def on_message(self, *, when: Callable[[Context], object] | None = None) -> Callable[[H], H]:
        """Handles the turns for which `when` is true, or all turns that no other route matches."""
        if inspect.iscoroutinefunction(when):
            raise TypeError("`when` cannot be async: make the check in the handler")
        return self._route(when) if when else self._only("on_message")

    def on_handoff(self) -> Callable[[H], H]:
        """Handles all messages of a chat after `hand_to_person`."""
        return self._only("on_handoff")

    def conversation(
        self,
        *,
        name: str | None = None,
        cancel_on: Mapping[str, str] | None = None,
        timeout: Duration | None = None,
        timeout_message: str | None = None,
        busy_message: str | None = None,
    ) -> Callable[[C], C]:
        """Registers a conversation, which `enter` starts.

        The cluster stores `name`, which defaults to the function's name. `cancel_on` maps words
        that end the conversation to their replies. The conversation also ends, with
        `timeout_message`, if a question is not answered within `timeout`. `busy_message` is the
        reply to messages that arrive during `sleep` or `wait_for`. After a cancel word or the
        timeout, the open wait raises `ConversationEnded`, so `finally` blocks can clean up.
        """
        options = present(
            cancel_on=dict(cancel_on) if cancel_on else None,
            timeout_ms=milliseconds(timeout),
            timeout_message=timeout_message,
            busy_message=busy_message,
        )

        def register(function: C) -> C:
            key = name or function.__name__
            if key in self._conversations:
                raise ValueError(f"the conversation {key!r} already exists: pass another `name`")
            self._conversations[key] = (_asynchronous(function), options)
            return function

        return register

    def run(self, host: str | None = None, port: int | None = None) -> None:
        """Serves the bot until SIGTERM or Ctrl-C, and then finishes the running turns.

        The address defaults to `BOTMESH_HANDLER_LISTEN`, or else to 127.0.0.1:3000. Any address
        other than loopback requires a secret.
        """
        from ._server import run  # Programs that only coordinate do not load uvicorn.

        run(App(self._manifest(), self._handle, self._secret), host, port)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves one ASGI request. A mounted bot always requires a secret."""
        self._mounted = self._mounted or App(self._manifest(), self._handle, self._secret)
        await self._mounted(scope, receive, send)

    def _route(self, matches: Callable[[Context], object]) -> Callable[[H], H]:
        def register(handler: H) -> H:
            self._routes.append((matches, _asynchronous(handler)))
            return handler

        return register

    def _only(self, route: str) -> Callable[[H], H]:
        def register(handler: H) -> H:
            if route in self._special:
                raise ValueError(f"the bot already has a handler for {route}(): remove one")
            self._special[route] = _asynchronous(handler)
            return handler

        return register

    def _manifest(self) -> dict[str, Any]:
        conversations = {name: options for name, (_, options) in self._conversations.items()}
        needs_routes = "gather_ms" in self._options or "require_mention" in self._options
        exact = self._not_gathered if needs_routes else []
        return {**self._options, "not_gathered": exact, "conversations": conversations}

    def _name_of(self, conversation: Any) -> str:
        for name, (function, _) in self._conversations.items():
            if conversation in (name, function):
                return name
        raise NoRetry(f"unknown conversation {conversation!r}: add @bot.conversation() to it")

    def _handle(
        self, request: dict[str, Any], operations: Operations
    ) -> Callable[[], Awaitable[dict[str, Any]]]:
        """Reads a request, and returns the function that runs its handler."""
        operations.outages = self._outages
        kind = Conversation if request.get("conversation") else Context
        ctx = kind(request, operations, self._name_of, self._declared)
        return lambda: self._respond(request, ctx)

    async def _respond(self, request: dict[str, Any], ctx: Context) -> dict[str, Any]:
        if not isinstance(ctx.state, dict):
            raise NoRetry("the chat's state is not a JSON object: another handler has stored it")
        last = None
        if isinstance(ctx, Conversation):
            name = request["conversation"]["name"]
            if name not in self._conversations:
                why = f"a chat is in the unknown conversation {name!r}: restore it"
                raise Mismatch(why, "unknown_conversation")
            last = await ctx._run(self._conversations[name][0])
        elif handler := self._handler_of(request, ctx):
            last = await handler(ctx)
        has_state = ctx.state or request.get("state") is not None
        return present(
            say=None if last is None else content_json(last),
            state=check_stored(ctx.state, "state", STATE_BYTES_MAX) if has_state else None,
            enter=check(ctx._entered, "enter"),
            replayed=ctx._operations.transcript.used or None,
        )

    def _handler_of(self, request: dict[str, Any], ctx: Context) -> Handler | None:
        if request.get("with_person"):
            return self._special.get("on_handoff")
        routed = (handler for matches, handler in self._routes if matches(ctx))
        return next(routed, self._special.get("on_message"))


def _normal(text: str) -> str:
    text = " ".join(text.casefold().split())
    return text.rstrip(".!? ") or text


def _strings(route: str, values: tuple[str, ...]) -> tuple[str, ...]:
    if not values or not all(isinstance(value, str) for value in values):
        raise TypeError(f'{route} needs one or more strings, as in @bot.{route}("a", "b")')
    return values


def _asynchronous(function: F) -> F:
    is_async = any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function))))
    if inspect.isfunction(function) and not is_async:
        raise TypeError(f"the handler {function.__name__} is not a coroutine: use `async def`")
    return function
