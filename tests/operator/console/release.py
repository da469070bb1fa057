"""A handler whose argument selects a good release or a broken one."""

import json
import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

RELEASE, DIRECTORY = sys.argv[1], Path(sys.argv[2])


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        text = json.loads(self.rfile.read(int(self.headers["content-length"])))["messages"][0]["text"]
        if text == "hang once" and not (DIRECTORY / "hanging").exists():
            (DIRECTORY / "hanging").touch()
            time.sleep(600)
        response = json.dumps({"say": text}).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_: Any) -> None:
        pass


if RELEASE == "missing-import":
    raise ModuleNotFoundError("No module named 'stripe'")
server = ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler)
if RELEASE == "dies":
    threading.Timer(1, os._exit, [1]).start()
server.serve_forever()
