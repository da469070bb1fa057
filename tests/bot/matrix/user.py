"""Starts Synapse on loopback, and acts as its users with matrix-nio.

Usage: user.py DIRECTORY PORT. Each line on stdin is a JSON array of a function's name and its
arguments, and is answered with a line of JSON. Synapse ends when this process does.
"""

import asyncio
import ctypes
import hashlib
import hmac
import io
import json
import signal
import subprocess
import sys
from pathlib import Path

import aiohttp
import nio

DIRECTORY, PORT = Path(sys.argv[1]), int(sys.argv[2])
URL = f"http://127.0.0.1:{PORT}"
SECRET = "registration secret"
PR_SET_PDEATHSIG = 1
clients = {}


def start_synapse():
    unlimited = {"per_second": 100_000, "burst_count": 100_000}
    log = {
        "version": 1,
        "handlers": {"stderr": {"class": "logging.StreamHandler"}},
        "root": {"level": "ERROR", "handlers": ["stderr"]},
    }
    config = {
        "server_name": "localhost",
        "listeners": [
            {"port": PORT, "bind_addresses": ["127.0.0.1"], "type": "http", "resources": [{"names": ["client"]}]}
        ],
        "federation_domain_whitelist": [],
        "trusted_key_servers": [],
        "report_stats": False,
        "signing_key": "ed25519 a " + "A" * 43,
        "macaroon_secret_key": "macaroon secret",
        "registration_shared_secret": SECRET,
        "media_store_path": str(DIRECTORY / "media"),
        "log_config": str(DIRECTORY / "log.json"),
        # The remaining settings only save time.
        "database": {"name": "sqlite3", "args": {"database": ":memory:"}},
        "bcrypt_rounds": 4,
        "presence": {"enabled": False},
        "push": {"enabled": False},
        "enable_search": False,
        "update_user_directory_from_worker": "none",
        "gc_thresholds": [50_000, 50, 50],
        "rc_message": unlimited,
        "rc_room_creation": unlimited,
        "rc_joins": {"local": unlimited},
        "rc_invites": {"per_room": unlimited, "per_user": unlimited, "per_issuer": unlimited},
    }
    (DIRECTORY / "log.json").write_text(json.dumps(log))
    (DIRECTORY / "synapse.json").write_text(json.dumps(config))
    return subprocess.Popen(
        [sys.executable, "-m", "synapse.app.homeserver", "-c", "synapse.json"],
        cwd=DIRECTORY,
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        preexec_fn=lambda: ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL),
    )


async def admin(method, path, body=None, user=None):
    headers = {"Authorization": f"Bearer {clients[user].access_token}"} if user else {}
    url = f"{URL}/_synapse/admin/v1/{path}"
    async with aiohttp.request(method, url, json=body, headers=headers, raise_for_status=True) as response:
        return await response.json()


def checked(response):
    if isinstance(response, nio.ErrorResponse):
        raise RuntimeError(response)
    return response


async def register(name):
    """Creates an administrator's account, and returns its access token."""
    nonce = (await admin("GET", "register"))["nonce"]
    mac = hmac.new(SECRET.encode(), f"{nonce}\0{name}\0password\0admin".encode(), hashlib.sha1)
    body = {"nonce": nonce, "username": name, "password": "password", "admin": True, "mac": mac.hexdigest()}
    account = await admin("POST", "register", body)
    clients[name] = nio.AsyncClient(URL)
    clients[name].restore_login(account["user_id"], account["device_id"], account["access_token"])
    return account["access_token"]


async def limit(name, per_second, burst):
    body = {"messages_per_second": per_second, "burst_count": burst}
    await admin("POST", f"users/@{name}:localhost/override_ratelimit", body, name)


async def log_out(name):
    checked(await clients[name].logout())


async def create_room(name, is_encrypted):
    state = [nio.EnableEncryptionBuilder().as_dict()] if is_encrypted else []
    return checked(await clients[name].room_create(initial_state=state)).room_id


async def invite(name, room, other):
    checked(await clients[name].room_invite(room, f"@{other}:localhost"))


async def join(name, room):
    checked(await clients[name].join(room))


async def upgrade(name, room):
    """Makes the room public, replaces it, and returns the new room."""
    checked(await clients[name].room_put_state(room, "m.room.join_rules", {"join_rule": "public"}))
    headers = {"Authorization": f"Bearer {clients[name].access_token}"}
    path = f"/_matrix/client/v3/rooms/{room}/upgrade"
    response = await clients[name].send("POST", path, json.dumps({"new_version": "12"}), headers)
    return (await response.json())["replacement_room"]


async def members(name, room):
    return len(checked(await clients[name].joined_members(room)).members)


async def send(name, room, content):
    return checked(await clients[name].room_send(room, "m.room.message", content)).event_id


async def count(name, rooms, first, end):
    """Sends the numbers from `first` up to `end` to each room, in all rooms at once."""

    async def in_room(room):
        for number in range(first, end):
            await send(name, room, {"msgtype": "m.text", "body": str(number)})

    await asyncio.gather(*map(in_room, rooms))


async def upload(name, text):
    data = text.encode()
    response, _ = await clients[name].upload(io.BytesIO(data), "text/plain", filesize=len(data))
    return checked(response).content_uri


async def download(name, uri):
    return checked(await clients[name].download(uri)).body.decode()


async def history(name, room, sender):
    """Returns the sender's events, oldest first, each with the class that nio parsed it as."""
    events, start, only = [], None, {"senders": [f"@{sender}:localhost"]}
    while True:
        page = checked(await clients[name].room_messages(room, start, limit=1000, message_filter=only))
        events += [{**event.source, "class": type(event).__name__} for event in page.chunk]
        if not page.end:
            return [event for event in reversed(events) if event["type"] != "m.room.member"]
        start = page.end


async def activity(name, room):
    """Returns who is typing in the room, and the event of each user's last read receipt."""
    checked(await clients[name].sync(timeout=0))
    room = clients[name].rooms[room]
    return {"typing": room.typing_users, "read": {user: it.event_id for user, it in room.read_receipts.items()}}


async def main():
    synapse = start_synapse()
    while True:
        try:
            await admin("GET", "server_version")
            break
        except aiohttp.ClientConnectionError:
            if synapse.poll() is not None:
                raise
            await asyncio.sleep(0.1)
    while line := await asyncio.to_thread(sys.stdin.readline):
        function, *arguments = json.loads(line)
        print(json.dumps(await globals()[function](*arguments)), flush=True)


asyncio.run(main())
