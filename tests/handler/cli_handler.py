"""The handler of the command-line tests. It uses no SDK, and exchanges files with its test in the working directory."""

import base64
import hashlib
import hmac
import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

KEY = base64.b64decode(os.environ["BOTMESH_HANDLER_SECRET"].removeprefix("whsec_"))


def call(turn: Any, **operation: Any) -> Any:
    headers = {"authorization": f"Bearer {turn['turn']['token']}", "content-type": "application/json"}
    request = urllib.request.Request(turn["turn"]["url"], json.dumps(operation).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return json.load(response)["result"]


def wait_for_file(name: str) -> None:
    while not Path(name).exists():
        time.sleep(0.01)


def respond(turn: Any) -> Any:
    if turn["conversation"]:
        try:
            if turn["conversation"]["name"] == "quiz":
                answers = [call(turn, op="ask", content=question)["value"] for question in ("A?", "B?")]
                return {"say": " and ".join(answers)}
            call(turn, op="say", content="waiting")
            return {"say": f"signal: {call(turn, op='wait_for', name='paid')['value']}"}
        except urllib.error.HTTPError as error:
            if error.code != 409:
                raise
            return {}
    text = turn["messages"][0]["text"]
    if text == "quiz":
        return {"enter": {"name": "quiz"}}
    if text == "wait":
        return {"enter": {"name": "payment"}}
    if text == "pids":
        return {"say": f"{os.getpid()} {CHILD.pid}"}
    if text == "turn url":
        return {"say": turn["turn"]["url"]}
    if text == "sleep":
        time.sleep(1)
    if text == "hold":
        Path("holding").touch()
        wait_for_file("release")
    call(turn, op="say", content=f"handled: {text}")
    if text == "hold":
        Path(f"called-back-in-attempt-{turn['attempt']}").touch()
    return {}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        signed = f"{self.headers['webhook-id']}.{self.headers['webhook-timestamp']}.".encode() + body
        signature = base64.b64encode(hmac.digest(KEY, signed, hashlib.sha256)).decode()
        if self.headers["webhook-signature"] != f"v1,{signature}":
            self.send_error(401)
            return
        response = json.dumps(respond(json.loads(body))).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_: Any) -> None:
        pass


def terminate(*_: Any) -> None:
    print("received SIGTERM")
    sys.exit()


if Path("broken").exists():
    sys.exit("this version is broken")
signal.signal(signal.SIGTERM, terminate)
# Only SIGKILL ends this child.
CHILD = subprocess.Popen(
    ["sh", "-c", "trap '' TERM; exec sleep 600"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
)
print("starting")
time.sleep(0.3)
host, port = os.environ["BOTMESH_HANDLER_LISTEN"].rsplit(":", 1)
server = ThreadingHTTPServer((host, int(port)), Handler, bind_and_activate=False)
server.server_bind()
Path("listening").touch()
server.server_activate()
server.serve_forever()
