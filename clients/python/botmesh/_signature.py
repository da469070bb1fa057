"""Verification of Standard Webhooks signatures (https://www.standardwebhooks.com)."""

from __future__ import annotations

import base64
import hmac
import time
from collections.abc import Mapping

TOLERANCE_SECONDS = 300
HEADERS = ("webhook-id", "webhook-timestamp", "webhook-signature")


def key_of(secret: str) -> bytes:
    """Returns the HMAC key of a secret. A secret without the `whsec_` prefix is its own key."""
    secret = secret.strip()
    key = secret.encode()
    if secret.startswith("whsec_"):
        encoded = secret.removeprefix("whsec_").rstrip("=")
        try:
            key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
        except ValueError:
            raise ValueError("invalid handler secret: use base64 after `whsec_`") from None
    if not key:
        raise ValueError("the handler secret is empty: use the nodes' `handler_secret`")
    return key


def sign(key: bytes, request_id: str, timestamp: str, body: bytes) -> str:
    """Returns the value of the `webhook-signature` header."""
    signed = f"{request_id}.{timestamp}.".encode("latin-1") + body
    return "v1," + base64.b64encode(hmac.digest(key, signed, "sha256")).decode()


def fault(keys: list[bytes], headers: Mapping[str, str], body: bytes) -> str | None:
    """Returns the reason to reject a request, or `None` if its signature is valid."""
    for name in HEADERS:
        if name not in headers:
            return f"the header {name} is missing: set `handler_secret` on the nodes"
    request_id, timestamp, signatures = (headers[name] for name in HEADERS)
    if not (timestamp.isascii() and timestamp.isdigit() and len(timestamp) < 20):
        return "invalid webhook-timestamp: use seconds since 1970"
    if abs(time.time() - int(timestamp)) > TOLERANCE_SECONDS:
        return "webhook-timestamp is more than five minutes off: synchronize the clocks"
    for key in keys:
        expected = sign(key, request_id, timestamp, body).encode()
        if any(hmac.compare_digest(expected, one) for one in signatures.encode().split()):
            return None
    return "invalid webhook-signature: give the nodes and the handler the same secret"
