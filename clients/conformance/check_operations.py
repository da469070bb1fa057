"""Every route, operation and type of question, without failures of a process."""

from __future__ import annotations

import json
import time

from rig import Rig, equal, json_reply

VIENNA = {"latitude": 48.25, "longitude": 16.5}


def check_routes(rig: Rig) -> None:
    """Texts, commands, patterns and kinds reach their handlers."""
    ann = rig.user()
    ann.says("ping").hears("pong").says("PING").hears("pong")
    ann.says("order 42").hears("order=42").says("order tea").hears("echo order tea")
    ann.says("/count@some_bot").hears("count 1").says("/counter").hears("echo /counter")
    ann.says('Grüße 🙂 "\\').hears('echo Grüße 🙂 "\\')
    ann.sends(location=VIENNA).hears("at 48.25,16.5")
    ann.uploads("Grüße".encode(), "a.txt").hears("file Grüße")


def check_state(rig: Rig) -> None:
    """Each chat has its own state, and its messages are handled in order."""
    ann, bob = rig.user(), rig.user("bob")
    for _ in range(5):
        ann.says("/count")
    bob.says("/count").hears("count 1")
    for count in range(1, 6):
        ann.hears(f"count {count}")
    equal(json_reply(ann.says("/state")), {"count": 5})


def check_content(rig: Rig) -> None:
    """Rich content arrives, and invalid content is an error that the handler can catch."""
    ann = rig.user()
    pick = ann.says("/rich").hears_any()
    equal([button["title"] for button in pick["buttons"]], ["Red", "Blue"])
    equal(ann.hears_any()["markdown"], "**bold**")
    equal(ann.downloads(ann.hears_any()), b"hello")
    ann.taps("Red", pick).hears("tapped red").taps("Blue", pick).hears("echo Blue")
    equal(ann.says(f"/say {json.dumps({'location': VIENNA})}").hears_any()["location"], VIENNA)
    ann.says('/say {"text":"draft","tag":"t"}').hears("draft")
    edit = ann.says('/say {"text":"final","tag":"t","change":"replace"}').hears_any()
    equal((edit["text"], edit["change"]), ("final", "replace"))
    for content in ('{"txet":"a"}', "{}", '{"text":1}'):
        ann.says(f"/say {content}").hears("error invalid")
    ann.says("/gestures").hears("done")


def check_other_chats(rig: Rig) -> None:
    """A handler posts to another chat, and hands a chat to a person and back."""
    ann, staff = rig.user(), rig.user("staff")
    ann.says("/person").hears("handed over").says("ping").hears("with person ping")
    staff.says(f"/post {ann.chat} We are here").hears("posted")
    ann.hears("We are here")
    staff.says(f"/back {ann.chat}").hears("handed back")
    ann.says("ping").hears("pong")


def check_recorded_calls(rig: Rig) -> None:
    """A retry repeats a failed call with the same key, and does not repeat a finished call."""
    ann = rig.user()
    rig.outside.failing |= {"once", "after"}
    ann.says("/once").hears("paid once-2").says("/once").hears("paid once-3")
    failed, retried, other = rig.outside.keys("once")
    assert failed and failed == retried != other, rig.outside.calls

    ann.says("/atmost").hears("sent atmost-1")
    rig.outside.failing.add("atmost")
    ann.says("/atmost").hears("unknown")
    equal(len(rig.outside.keys("atmost")), 2)


def check_streams(rig: Rig) -> None:
    """A stream has previews, is retried after an error, and is recorded with its data."""
    ann = rig.hold("stream", rig.user(), "/stream").sees_preview("one")
    rig.outside.release()
    equal(
        json_reply(ann.hears("one stream-1")),
        {"text": "one stream-1", "data": {"n": 1}, "stopped": False},
    )
    rig.outside.failing |= {"stream", "after"}
    equal(json_reply(ann.says("/stream").hears("one stream-3"))["data"], {"n": 1})
    equal(len(rig.outside.keys("stream")), 3)


def check_stops(rig: Rig) -> None:
    """A stop word ends a stream that waits for its source, and a handler can see a stop."""
    ann = rig.hold("stream", rig.user(), "/stream").sees_preview("one").says("stop")
    equal(ann.hears_any()["text"].strip(), "one")
    result = json_reply(ann)
    equal((result["text"].strip(), result.get("data"), result["stopped"]), ("one", None, True))
    rig.outside.release()
    ann.says("/watch").hears("watching")
    rig.until("the call watch", lambda: rig.outside.keys("watch"))
    ann.presses_stop().hears("stopped").says("ping").hears("pong")


def check_history(rig: Rig) -> None:
    """The history has both sides of the chat, and the entries that the handler added."""
    ann = rig.user().says("ping").hears("pong").says("/note tea").hears("noted")
    history = json_reply(ann.says("/history"))
    first = [(entry["role"], entry["text"]) for entry in history[:2]]
    equal(first, [("user", "ping"), ("assistant", "pong")])
    equal([entry["data"] for entry in history if entry.get("data")], ["tea"])


def check_reminders(rig: Rig) -> None:
    """A reminder arrives, unless it is canceled."""
    ann = rig.user()
    # The canceled reminder would be due first. Repeat if the cancellation came too late.
    for ms in (500, 4_000, 30_000):
        started = time.monotonic()
        ann.says(f"/remind a {ms}").says("/unremind a").says(f"/remind b {ms}")
        heard = [ann.hears_any()["text"] for _ in range(3)]
        in_time = time.monotonic() - started < ms / 1000
        while heard[-1] != "reminder b":
            heard.append(ann.hears_any()["text"])
        if in_time or "reminder a" not in heard:
            break
    equal(heard, ["set", "unset", "set", "reminder b"])


def check_shared_state(rig: Rig) -> None:
    """Concurrent updates of a shared value are not lost."""
    users = [rig.user(str(number)).says("/add visits") for number in range(6)]
    equal(sorted(json_reply(user, "visits ") for user in users), [1, 2, 3, 4, 5, 6])


def check_errors(rig: Rig) -> None:
    """A failed turn changes no state, and the handler decides whether and when it is retried."""
    ann = rig.user().says("/count").hears("count 1")
    ann.says("/fail").hears("failed").says("/count").hears("count 2")
    equal(len(rig.outside.keys("fail")), 1)
    started = time.monotonic()
    ann.says("/later").hears("attempt 2")
    assert time.monotonic() - started >= 1, "the retry was not delayed"


def check_conversation(rig: Rig) -> None:
    """A conversation sends and calls everything once, merges its state, and can be canceled."""
    ann = rig.user().says("/count").hears("count 1")
    ann.says('/enter form "you"').hears("hello you").hears("name?").says("Ann").hears("age?")
    ann.says("old").hears("a number, please").says("41").hears("Ann 41 form-1")
    equal(json_reply(ann.says("/state")), {"count": 1, "name": "Ann"})
    equal(len(rig.outside.keys("form")), 1)
    ann.says('/enter form "again"').hears("hello again").hears("name?")
    ann.says("cancel").hears("canceled").says("ping").hears("pong")


def check_questions(rig: Rig) -> None:
    """Each type of question returns its type of answer."""
    ann = rig.user().says("/enter types null").hears("date?")
    ann.says("2031-04-03").hears("time?").says("7:30pm").hears("confirm?")
    ann.taps("No").hears("choice?").taps("Coffee").hears("location?")
    ann.sends(location=VIENNA).hears("contact?")
    ann.sends(contact={"name": "Bob", "phone": "+431"}).hears("file?").uploads(b"hello", "a.txt")
    equal(json_reply(ann), ["2031-04-03", "19:30", False, "Coffee", 48.25, "+431", "hello"])


def check_changed_questions(rig: Rig) -> None:
    """An answer counts only for the question that the user saw, as `id` and `about` define it."""
    ann = rig.user()
    for options, text, is_same in [
        ("{}", "Pay 90?", False),
        ('{"id":"pay"}', "Pay 90?", False),
        ('{"id":"pay"}', "Is 10 fine?", True),
        ('{"id":"pay","about":10}', "Pay 10 by 18:00?", True),
    ]:
        rig.outside.results["offer"] = "Pay 10?"
        ann.says(f"/enter offer {options}").hears("Pay 10?")
        rig.outside.results["offer"] = text
        if not is_same:
            ann.says("sure").hears(text)
        ann.says("yes").hears(f"yes to {text}")
    ann.says("/enter offer {}").hears(text)
    for text in ["Pay 1?", "Pay 2?"]:
        rig.outside.results["offer"] = text
        ann.says("yes").hears(text)
    rig.outside.results["offer"] = "Pay 3?"
    ann.says("yes").hears_any()
    ann.says("ping").hears("pong")


def check_question_limits(rig: Rig) -> None:
    """A conversation continues after too many invalid answers, and after a timeout."""
    ann = rig.user().says("/enter limits null").hears("number?")
    ann.says("many").hears_any()
    ann.says("lots").hears("exhausted").hears("quick?").hears("timed_out")


def check_timers_and_signals(rig: Rig) -> None:
    """A conversation sleeps, switches to another one, and waits for signals."""
    ann, bob = rig.user(), rig.user("bob")
    ann.says("/enter timer 100").hears("sleeping").hears("awake")
    ann.hears("hello again").hears("name?").says("cancel").hears("canceled")
    ann.says("/enter wait 100").hears("waiting").hears("timed_out")
    ann.says("/enter wait 600000").hears("waiting").says("hello?").hears("busy")
    bob.says(f'/signal {ann.chat} {{"ok":true}}').hears("signaled")
    equal(json_reply(ann, "got "), {"ok": True})
