"""The responses to a conversation's earlier operations, which the node sends with its request."""

from __future__ import annotations

import hashlib
import marshal
from typing import Any

from ._json import encode

DIGESTED = ("ask", "once_begin", "stream_begin", "wait_for")


class Transcript:
    """Answers operations until the first one differs. The node decides what a difference means."""

    def __init__(self, request: dict[str, Any]) -> None:
        conversation = request.get("conversation") or {}
        self.is_enabled = bool(conversation and request.get("minor"))
        self.used = 0
        self._entries = request.get("transcript") or []
        self._end = len(self._entries)
        self._is_caught_up = bool(conversation.get("caught_up"))

    @property
    def is_replaying(self) -> bool:
        """Returns whether an entry can still answer the next operation."""
        return self.used < self._end

    @property
    def is_caught_up(self) -> bool:
        """Returns whether the next question is certain to be new."""
        return self._is_caught_up and self.used == len(self._entries)

    def answer(self, fields: dict[str, Any]) -> Any:
        """Returns the next result if it belongs to this question, and otherwise changes nothing."""
        if self.used < self._end and self.is_enabled:
            tag, response = self._entries[self.used]
            if "result" in response and tag == tag_of("ask", fields):
                self.used += 1
                return response["result"]
        return None

    def recall(self, tag: str) -> Any:
        """Returns the next response, or `None` if it does not belong to this operation."""
        if self.used < self._end:
            recorded, response = self._entries[self.used]
            if recorded == tag:
                self.used += 1
                return response
            self._end = self.used
        return None


def tag_of(op: str, fields: dict[str, Any]) -> str:
    """Returns a digest of everything that the response to the operation depends on."""
    if op not in DIGESTED and "name" not in fields:
        return op
    subject = (op, fields if op in DIGESTED else fields["name"])
    try:
        # This is several times faster than JSON. Version 2 does not depend on object identity.
        data = marshal.dumps(subject, 2)
    except ValueError:
        data = encode(subject)
    return hashlib.blake2s(data, digest_size=12).hexdigest()
