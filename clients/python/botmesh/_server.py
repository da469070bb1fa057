"""Serves a bot with uvicorn."""

from __future__ import annotations

import asyncio
import ipaddress
import os
import socket
from contextlib import suppress

import uvicorn

from ._app import App

DRAIN_SECONDS = 0.25
# Longer than a node keeps an idle connection, so that a turn is never sent to a closing socket.
KEEP_ALIVE_SECONDS = 300
SHUTDOWN_SECONDS = 600


class Server(uvicorn.Server):
    """A server that answers 503 to new turns while it shuts down."""

    def __init__(self, app: App, host: str = "127.0.0.1", port: int = 0) -> None:
        config = uvicorn.Config(
            app,
            host=host,
            port=port,
            ws="none",
            log_level="warning",
            access_log=False,
            proxy_headers=False,
            server_header=False,
            timeout_keep_alive=KEEP_ALIVE_SECONDS,
            timeout_graceful_shutdown=SHUTDOWN_SECONDS,
        )
        super().__init__(config)
        self._app = app

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        # A node counts a turn as interrupted if its connection closes, but not after a 503. So
        # busy connections get a 503 before uvicorn closes them.
        self._app.is_draining = True
        for listener in self.servers:
            listener.close()
        await asyncio.sleep(DRAIN_SECONDS)
        await super().shutdown(sockets)


def run(app: App, host: str | None, port: int | None) -> None:
    """Serves the application until the process receives SIGTERM or SIGINT."""
    listen = os.environ.get("BOTMESH_HANDLER_LISTEN") or "127.0.0.1:3000"
    default_host, _, default_port = listen.rpartition(":")
    if not (default_host and default_port.isdecimal() and int(default_port) < 65536):
        raise ValueError(f"invalid BOTMESH_HANDLER_LISTEN {listen!r}: use HOST:PORT")
    host = default_host.strip("[]") if host is None else host
    app.is_loopback = _is_loopback(host)
    if not (app.secret or app.is_loopback):
        raise ValueError(f"listening on {host!r} requires a secret: set BOTMESH_HANDLER_SECRET")
    with suppress(KeyboardInterrupt):
        Server(app, host, int(default_port) if port is None else port).run()


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
