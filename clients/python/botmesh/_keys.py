"""Chat keys in the canonical form that the cluster accepts."""

from __future__ import annotations

from urllib.parse import quote, unquote

# All of ASCII that is printed, but for what separates the parts and what escapes.
PLAIN = "".join(chr(code) for code in range(32, 127) if chr(code) not in ":%")


def chat_key(channel: str, chat: str, participant: str | None = None) -> str:
    """Builds a chat key, escaping colons and other special characters in its parts."""
    parts = [channel, chat] if participant is None else [channel, chat, participant]
    return ":".join(quote(part, safe=PLAIN) for part in parts)


def canonical(key: str) -> str:
    """`telegram:42` as it is; what is spelled otherwise, `demo:José`, as the group spells it."""
    return ":".join(_part(part) for part in key.split(":"))


def _part(text: str) -> str:
    try:
        if quote(unquote(text, errors="strict"), safe=PLAIN) == text:
            return text
    except UnicodeDecodeError:
        pass
    return quote(text, safe=PLAIN)
