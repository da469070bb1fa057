"""Runs Slack's SDK against the fake, or checks recorded requests with it.

Usage: sdk.py fake|requests. The input and the result are JSON on stdin and stdout.
"""

import inspect
import json
import os
import queue
import sys

from slack_sdk import WebClient
from slack_sdk.errors import SlackApiError
from slack_sdk.models.blocks import Block


def error_of(call):
    try:
        call()
    except SlackApiError as error:
        response = error.response
        return [response["error"], response.status_code, response.headers.get("retry-after")]


def receive_envelope(client, app_token):
    from slack_sdk.socket_mode import SocketModeClient
    from slack_sdk.socket_mode.response import SocketModeResponse

    texts = queue.Queue()

    def acknowledge(socket, request):
        socket.send_socket_mode_response(SocketModeResponse(request.envelope_id))
        texts.put(request.payload["event"]["text"])

    socket = SocketModeClient(app_token, web_client=client, concurrency=1)
    socket.socket_mode_request_listeners.append(acknowledge)
    socket.connect()
    return texts.get(timeout=60)


def dispatch(client, given):
    from slack_bolt import App, BoltRequest

    app = App(client=client, signing_secret=given["secret"], process_before_response=True)
    understood = []

    def note(text, context):
        understood.append([text, context.user_id, context.channel_id])
        context.ack()

    app.event("message")(lambda event, context: note(event["text"], context))
    app.command("/order")(lambda command, context: note(command["text"], context))
    app.action("a")(lambda action, context: note(action["value"], context))
    requests = [BoltRequest(body=one["body"], headers=dict(one["headers"])) for one in given["requests"]]
    return {"statuses": [app.dispatch(request).status for request in requests], "understood": understood}


def fake(given):
    client = WebClient(given["token"], base_url=given["url"] + "/", timeout=60)
    result = {"user": client.auth_test()["user_id"], **dispatch(client, given)}
    ts = client.chat_postMessage(channel="C1", text="posted")["ts"]
    client.chat_update(channel="C1", ts=ts, text="edited")
    client.reactions_add(channel="C1", timestamp=ts, name="eyes")
    result["errors"] = [
        error_of(lambda: client.auth_test(token="xoxb-wrong")),
        error_of(lambda: client.chat_delete(channel="C1", ts=ts)),
    ]
    client.agents_sessions_setStatus(channel_id="D1", thread_ts="17.1", status="processing")
    stream = client.chat_stream(channel="D1", thread_ts="17.1", buffer_size=1)
    stream.append(markdown_text="one")
    stream.append(markdown_text=" two")
    stream.stop()
    upload = client.files_upload_v2(
        channel="D1", thread_ts="17.1", filename="a.txt", content="contents", initial_comment="a file"
    )
    while not client.files_info(file=upload["file"]["id"])["file"]["shares"]:
        pass
    result["socket"] = receive_envelope(client, given["app_token"])
    return result


class Recorder(WebClient):
    """Returns the request that the SDK would send."""

    def api_call(self, api_method, **request):
        return api_method, request


def check(method, arguments, is_json):
    call = getattr(Recorder(), method.replace(".", "_"))
    arguments = dict(arguments)
    unknown = set(arguments) - set(inspect.signature(call).parameters)
    assert not unknown, f"unknown arguments {unknown}"
    for name in ("blocks", "files"):
        if isinstance(arguments.get(name), str):
            arguments[name] = json.loads(arguments[name])
    for block in arguments.get("blocks", []):
        # The SDK validates a block when it serializes it, and drops the fields that it does not know.
        assert Block.parse(block).to_dict() == block, f"the SDK changes {block}"
    if method == "apps.connections.open":
        arguments["app_token"] = "xapp-1"
    sdk_method, request = call(**arguments)
    assert sdk_method == method
    assert "json" in request or not is_json, "the SDK sends this method as a form"


def requests(calls):
    problems = []
    for call in calls:
        try:
            check(*call)
        except Exception as error:
            problems.append([call[0], repr(error)])
    return problems


if __name__ == "__main__":
    print(json.dumps({"fake": fake, "requests": requests}[sys.argv[1]](json.load(sys.stdin))), flush=True)
    # The SDK's socket threads take seconds to stop.
    os._exit(0)
