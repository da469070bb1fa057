#!/usr/bin/env python3
"""Makes the stored data of a release, from its binary: make.py path/to/botmesh

Groups of one and of three nodes take orders, echo, and keep what programs ask for by the API. They are
restarted, killed, and packed, with what they answered before that. The names of flags, settings, exit codes
and metrics are listed, and the OpenAPI document is kept.
"""
import http.client, json, os, pathlib, re, signal, subprocess, sys, tempfile, time

BINARY = os.path.abspath(sys.argv[1])
HERE = pathlib.Path(__file__).resolve().parent
HOST = "127.83.17.5"
HOUR = 3_600_000
SECRET = "the-secret-of-the-stored-groups"


class Node:
    def __init__(self, root, number):
        self.root, self.name = root, f"n{number}"
        self.cluster, self.public = 21000 + number, 21100 + number

    def start(self, *more):
        ids = ["--dedupe-ids", "900000", "--snapshot-every", "50", "--disk-low-water", "off"]
        log = open(self.root / f"{self.name}.log", "ab")
        self.process = subprocess.Popen(
            [BINARY, "run", "--name", self.name, "--dir", self.root / self.name, "--lease", "1s",
             "--public", f"{HOST}:{self.public}", "--cluster", f"{HOST}:{self.cluster}",
             "--secret-file", self.root / "secret", *ids, *more], stdout=log, stderr=log)
        while self.ask("GET", "/readyz")[0] != 200:
            assert self.process.poll() is None, (self.root / f"{self.name}.log").read_text()
            time.sleep(0.02)

    def end(self, how):
        self.process.send_signal(how)
        self.process.wait()

    def ask(self, method, path, body=None, public=False, **headers):
        call = http.client.HTTPConnection(HOST, self.public if public else self.cluster, timeout=20)
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"authorization": f"Bearer {SECRET}", "content-type": "application/json"}
        try:
            call.request(method, path, None if body is None else json.dumps(body), headers)
            answer = call.getresponse()
            text = answer.read()
        except OSError:
            return 0, None, None
        try:
            text = json.loads(text)
        except ValueError:
            pass
        return answer.status, text, (answer.getheader("etag") or "").strip('"')

    def done(self, *call, **more):
        status, body, etag = self.ask(*call, **more)
        assert 200 <= status < 300, (call, status, body)
        return body, etag

    def replies(self, chat):
        return self.done("GET", f"/webhooks/demo/replies?chat={chat}", public=True)[0]

    def post(self, id, chat, text):
        message = {"id": id, "chat": chat, "text": text}
        assert not self.done("POST", "/webhooks/demo", message, public=True)[0]["duplicate"]

    def says(self, id, chat, text):
        self.post(id, chat, text)
        while not any(reply["in_reply_to"] == id for reply in self.replies(chat)):
            time.sleep(0.005)


def shop(node):
    post = lambda path, body, **more: node.done("POST", f"/v1/shop/{path}", body, **more)[0]
    holder, waiter = (post("sessions", {"lease_ms": HOUR})["session"] for _ in range(2))
    held = post("turns", {"session": holder, "key": "demo:x"})
    waits = post("turns", {"session": waiter, "key": "demo:x"})
    lead = post("leads/jobs", {"session": holder})
    lock = post("locks/stock", {"ttl_ms": HOUR})
    for key in ["x:cart", "x:emptied"]:
        node.done("PUT", f"/v1/shop/checkpoints/{key}", {"tea": 1}, if_none_match="*")
    _, etag = node.done("GET", "/v1/shop/checkpoints/x:cart")
    cart = {"tea": 2, "cake": [1, "a"]}
    node.done("PUT", "/v1/shop/checkpoints/x:cart", cart, if_match=f'"{etag}"')
    _, etag = node.done("GET", "/v1/shop/checkpoints/x:emptied")
    node.done("DELETE", "/v1/shop/checkpoints/x:emptied", if_match=f'"{etag}"')
    cart, etag = node.done("GET", "/v1/shop/checkpoints/x:cart")
    return {
        "made_ms": time.time_ns() // 1_000_000, "secret": SECRET,
        "holder": holder, "waiter": waiter, "tickets": [held["ticket"], waits["ticket"]],
        "fence": held["fence"], "lead_fence": lead["fence"], "lock": [lock["token"], lock["fence"]],
        "cart": [cart, int(etag)],
        "once": post("sessions", {"lease_ms": HOUR}, idempotency_key="once"),
    }


def names(node):
    """As `tests/operator/released/names.rs` finds them."""
    ask = lambda verb: subprocess.run([BINARY, *verb.split(), "--help"], capture_output=True,
                                      text=True, check=True).stdout
    found = set()
    for verb in ["up", "run", "supervise", "join", "leave", "yield-leader", "status",
                 "bench failover", "bench leases", "bench webhook"]:
        for line in filter(lambda line: line.lstrip().startswith("-"), ask(verb).splitlines()):
            words = re.split("[ ,]", line.lstrip())[:3]
            found |= {f"flag {verb} {word}" for word in words if word.startswith("--")}
    settings, codes = ask("").split("Settings (", 1)[1].split("\nExit codes:")
    first = lambda lines: [line.split()[0] for line in lines if line.split()]
    found |= {f"setting {name}" for name in first(settings.splitlines()[1:])}
    found |= {f"exit {code}" for code in first(codes.splitlines())}
    metrics = node.ask("GET", "/metrics")[1].decode().splitlines()
    return found | {f"metric {line[7:]}" for line in metrics if line.startswith("# TYPE ")}


def make(name, count):
    with tempfile.TemporaryDirectory() as root:
        root = pathlib.Path(root)
        (root / "secret").write_text(SECRET)
        (root / "secret").chmod(0o600)
        nodes = [Node(root, number + 1) for number in range(count)]
        nodes[0].start("--bootstrap")
        for node in nodes[1:]:
            node.start("--join", f"{HOST}:{nodes[0].cluster}")
        while True:
            status = nodes[0].ask("GET", "/cluster/status")[1]
            if sum(node["role"] != "learner" for node in status["nodes"]) == count:
                break
            time.sleep(0.02)
        first, last = nodes[0], nodes[-1]
        told = shop(first) | {"addresses": [f"{HOST}:{node.cluster}" for node in nodes]}
        first.says("a1", "ann", "order")
        last.says("a2", "ann", "tea")
        for number, text in enumerate(["order", "milk", "many", "1", "here", "no"]):
            first.says(f"b{number}", "bob", text)
        if count == 1:
            # An answer that no checkpoint can hold: its step fails until the message is given up.
            first.says("p0", "pat", "order")
            first.post("p1", "pat", "x" * ((1 << 20) - 100))
            while "botmesh_dead_letters_total 1" not in first.ask("GET", "/metrics")[1].decode():
                time.sleep(0.05)
        last.end(signal.SIGTERM)
        last.start()
        for number in range(60):
            nodes[number % count].says(f"e{number}", "eve", str(number))
        last.end(signal.SIGKILL)
        last.start()
        first.says("a3", "ann", "2")
        told["replies"] = [[chat, first.replies(chat)] for chat in ["ann", "bob", "eve"]]
        if count == 1:
            listed = "".join(f"{name}\n" for name in sorted(names(first)))
            (HERE / "names.txt").write_text(listed)
            openapi = json.dumps(first.done("GET", "/v1/openapi.json")[0], indent=1, ensure_ascii=False)
            (HERE / "openapi.json").write_text(openapi + "\n")
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.process.wait()
        (HERE / f"{name}.json").write_text(json.dumps(told, indent=1, ensure_ascii=False) + "\n")
        subprocess.run(["tar", "--sparse", "--owner=0", "--group=0", "-I", "gzip -9n", "--exclude=pid",
                        "-cf", HERE / f"{name}.tar.gz", "-C", root, *[node.name for node in nodes]],
                       check=True)


make("one", 1)
make("three", 3)
