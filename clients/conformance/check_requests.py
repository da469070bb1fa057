"""Requests that the runner sends directly to the handler: the manifest, signatures, bad input."""

from __future__ import annotations

import json
from typing import Any

from rig import Rig, equal

from botmesh._local import new_secret


def turn(rig: Rig, text: str, **fields: Any) -> bytes:
    """Returns a turn whose token the node has never issued."""
    request = {
        "version": 1,
        "id": "direct",
        "attempt": 1,
        "chat": "webchat:direct",
        "messages": [{"id": "m1", "text": text, "kind": "text"}],
        "state": None,
        "conversation": None,
        "turn": {"url": f"http://127.0.0.1:{rig.node.port}/turn", "token": "expired"},
    }
    return json.dumps({**request, **fields}).encode()


def check_manifest(rig: Rig) -> None:
    """The manifest has the bot's options, and every response has its revision."""
    status, revision, body = rig.request(b"", rig.signed(b""))
    equal(status, 200)
    manifest = json.loads(body)
    expected = {"botmesh": 1, "keep_history": 20, "failure_message": "failed", "stop_on": ["stop"]}
    equal({name: manifest.get(name) for name in expected}, expected)
    equal(manifest["conversations"]["form"]["cancel_on"], {"cancel": "canceled"})
    assert revision, "the header botmesh-revision is missing"
    equal(manifest["revision"], revision)
    equal(rig.request(b"{", rig.signed(b"{"))[1], revision)


def check_signatures(rig: Rig) -> None:
    """A request with a wrong, old or missing signature gets 401 and runs no handler."""
    body = turn(rig, "/fail")
    valid = rig.signed(body)
    wrong = {
        "another secret": rig.signed(body, secret=new_secret()),
        "another body": rig.signed(body + b" "),
        "another id": {**valid, "webhook-id": "other"},
        "an old timestamp": rig.signed(body, age=3600),
        "a future timestamp": rig.signed(body, age=-3600),
        "an invalid timestamp": {**valid, "webhook-timestamp": "soon"},
        "a short signature": {**valid, "webhook-signature": "v1,AAAA"},
        "an invalid signature": {**valid, "webhook-signature": "é"},
        "no signature": {"content-type": "application/json"},
    }
    for what, headers in wrong.items():
        equal((what, rig.request(body, headers)[0]), (what, 401))
    equal(rig.request(b"", {})[0], 401)
    equal(rig.outside.calls, [])

    # A sender that rotates its secret sends several signatures.
    rig.request(body, {**valid, "webhook-signature": f"v1,AAAA {valid['webhook-signature']}"})
    equal(rig.outside.calls, [("fail", "")])


def check_bad_requests(rig: Rig) -> None:
    """An invalid request gets 400 with a message, and the handler continues to serve."""
    invalid = [b"{", b"\xff", b"[]", b"null", b"{}", turn(rig, "/fail", version=2)]
    invalid += [turn(rig, "/fail", **{field: None}) for field in ("messages", "turn")]
    for body in [*invalid, turn(rig, "/fail", messages=[])]:
        status, _, response = rig.request(body, rig.signed(body))
        equal((body, status), (body, 400))
        assert json.loads(response)["error"]["message"], f"the error for {body!r} has no message"
    equal(rig.outside.calls, [])
    rig.user().says("ping").hears("pong")


def check_unknown_fields(rig: Rig) -> None:
    """The handler ignores the fields that a later node may add."""
    message = {"id": "m1", "text": "/fail", "kind": "text", "novel": 1}
    body = turn(rig, "", messages=[message], novel={})
    status, _, response = rig.request(body, rig.signed(body))
    equal(rig.outside.calls, [("fail", "")])
    equal((status, json.loads(response)["error"]["retry"]), (500, False))


def check_expired_token(rig: Rig) -> None:
    """The handler stops at the first operation that the node rejects as expired."""
    for text in ("/once", "/slow", "/stream"):
        body = turn(rig, text)
        rig.request(body, rig.signed(body))
    equal(rig.outside.calls, [])
