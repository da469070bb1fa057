"""Crashes, shutdowns and deployments in the middle of turns and conversations."""

from __future__ import annotations

import signal
from collections import Counter
from collections.abc import Callable

from rig import Rig, equal, json_reply

from botmesh._local import User, new_secret


# This check comes first, because a node limits the rate at which it logs outages of the handler.
def check_wrong_secret(rig: Rig) -> None:
    """While the secrets differ, the node reports the cause, and messages wait."""
    rig.kill_handler()
    rig.start_handler(BOTMESH_HANDLER_SECRET=new_secret())
    logged = len(rig.node.log())
    ann = rig.user().says("/slow")
    rig.until("the node to log the cause", lambda: "secret" in rig.node.log()[logged:])
    equal(rig.outside.calls, [])
    rig.kill_handler()
    rig.start_handler()
    ann.hears("before").hears("count 1")


def _survive(rig: Rig, crash: Callable[[], None]) -> None:
    """Interrupts chats at different points, and checks that each continues as if undisturbed."""
    form = rig.user("form").says('/enter form "you"').hears("hello you").hears("name?")
    form.says("Ann").hears("age?")
    waiting = rig.user("wait").says("/enter wait 600000").hears("waiting").says("?").hears("busy")
    saving = rig.user("saving").says('/enter form "me"').hears("hello me").hears("name?")
    rig.hold("form", saving, "Bob").says("52")
    slow = rig.hold("slow", rig.user("slow"), "/slow").hears("before").says("/count")
    paid = rig.hold("after", rig.user("paid"), "/once")
    paying = rig.hold("once", rig.user("paying"), "/once")
    mailing = rig.hold("atmost", rig.user("mailing"), "/atmost")
    streaming = rig.hold("stream", rig.user("streaming"), "/stream")

    crash()
    rig.outside.release()

    form.says("41").hears("Ann 41 form-1")
    saving.hears("age?").hears("Bob 52 form-3")
    equal(json_reply(waiting.signal("go", 7), "got "), 7)
    slow.hears("count 1").hears("count 2")
    paid.hears("paid once-1")
    paying.hears("paid once-3")
    mailing.hears("unknown")
    equal(json_reply(streaming.hears("one stream-2"))["data"], {"n": 1})
    # A finished call ran once. An interrupted call ran twice, with the same key.
    for what, runs in {"form": [1, 2], "once": [1, 2], "atmost": [1], "stream": [2]}.items():
        equal((what, list(Counter(rig.outside.keys(what)).values())), (what, runs))
    for user in (form, saving, waiting, slow, paid, paying, mailing, streaming):
        user.says("ping").hears("pong")


def check_handler_crash(rig: Rig) -> None:
    """`kill -9` of the handler loses and repeats nothing."""

    def crash() -> None:
        rig.kill_handler()
        rig.start_handler()

    _survive(rig, crash)


def check_node_crash(rig: Rig) -> None:
    """`kill -9` of the node loses and repeats nothing, and a stored timer still fires."""
    sleeper = rig.user("sleeper").says("/enter timer 5000").hears("sleeping")

    def crash() -> None:
        rig.node.kill()
        rig.node.start()

    _survive(rig, crash)
    sleeper.hears("awake").hears("hello again")


def check_crash_of_both(rig: Rig) -> None:
    """`kill -9` of both loses and repeats nothing, even if the node returns first."""

    def crash() -> None:
        rig.kill_handler()
        rig.node.kill()
        rig.node.start()
        rig.start_handler()

    _survive(rig, crash)


def check_shutdown(rig: Rig) -> None:
    """After SIGTERM, the handler rejects new turns, finishes the running one and exits."""
    ann = rig.hold("slow", rig.user(), "/slow").hears("before")
    rig.signal_handler(signal.SIGTERM)

    def is_draining() -> bool:
        try:
            return rig.request(b"{", rig.signed(b"{"))[0] == 503
        except OSError:
            return True

    rig.until("the handler to reject new turns", is_draining)
    bob = rig.user("bob").says("/count")
    rig.outside.release()
    ann.hears("count 1")
    rig.until("the handler to exit", rig.handler_has_exited)
    rig.start_handler()
    bob.hears("count 1")
    equal(len(rig.outside.keys("slow")), 1)


def _gathers(rig: Rig, ann: User) -> bool:
    """Queues messages behind a running turn, and returns whether they arrive in one turn."""
    rig.hold("slow", ann, "/slow").says("a").says("b").says("ping").says("c")
    rig.outside.release()
    ann.hears("before").hears_any()
    gathered: bool = ann.hears_any()["text"] == "echo a+b"
    if not gathered:
        ann.hears("echo b")
    ann.hears("pong").hears("echo c")
    return gathered


def check_new_manifest(rig: Rig) -> None:
    """A deployment turns gathering on and off, without a restart of the node."""
    ann = rig.user()
    rig.kill_handler()
    rig.start_handler(CONFORMANCE_GATHER_MS="100")
    rig.until("messages to be gathered", lambda: _gathers(rig, ann))
    rig.kill_handler()
    rig.start_handler()
    rig.until("messages to be handled separately", lambda: not _gathers(rig, ann))
