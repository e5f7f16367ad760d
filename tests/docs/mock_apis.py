# SPDX-License-Identifier: Apache-2.0
"""Stand-ins for AWS Lambda's Runtime API and OpenAI's API, on loopback."""

from __future__ import annotations

import json
import queue
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple

from tests.support.timeouts import WAIT_TIMEOUT_S

ANSWER = "It has shipped."
INPUT_TOKENS = 12
OUTPUT_TOKENS = 5


class _JsonHandler(BaseHTTPRequestHandler):
    def read_json(self) -> Any:
        return json.loads(self.rfile.read(int(self.headers["Content-Length"])))

    def respond(self, status: int, document: object, headers: dict[str, str] | None = None) -> None:
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def _serve(handler: type[_JsonHandler]) -> Iterator[str]:
    """Provide the address of a running server, as host:port."""
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class Invocation(NamedTuple):
    """A finished call of a Lambda function. `outcome` is "response" or "error"."""

    request_id: str
    outcome: str
    body: Any


class RuntimeApi:
    """Passes events to a Lambda runtime that polls `address`."""

    def __init__(self) -> None:
        self.address = ""
        self.events: queue.Queue[object] = queue.Queue()
        self.results: queue.Queue[Invocation] = queue.Queue()

    def invoke(self, event: object) -> Invocation:
        """Call the function, and wait for its result."""
        self.events.put(event)
        return self.results.get(timeout=WAIT_TIMEOUT_S)


@contextmanager
def runtime_api() -> Iterator[RuntimeApi]:
    """Run Lambda's Runtime API."""
    api = RuntimeApi()

    class Handler(_JsonHandler):
        def do_GET(self) -> None:
            event = api.events.get()
            if event is None:
                return
            headers = {
                "Lambda-Runtime-Aws-Request-Id": str(uuid.uuid4()),
                "Lambda-Runtime-Deadline-Ms": str(int((time.time() + WAIT_TIMEOUT_S) * 1000)),
                "Lambda-Runtime-Invoked-Function-Arn": (
                    "arn:aws:lambda:us-east-1:123456789012:function:quote"
                ),
            }
            self.respond(200, event, headers)

        def do_POST(self) -> None:
            *_, request_id, outcome = self.path.split("/")
            result = Invocation(request_id, outcome, self.read_json())
            self.respond(202, {"status": "OK"})
            api.results.put(result)

    with _serve(Handler) as api.address:
        try:
            yield api
        finally:
            api.events.put(None)  # releases the runtime's last poll


@contextmanager
def openai_api() -> Iterator[tuple[str, list[str | None]]]:
    """Provide the base URL, and each request's `traceparent`. The first request gets a 429."""
    traceparents: list[str | None] = []

    class Handler(_JsonHandler):
        def do_POST(self) -> None:
            request = self.read_json()
            traceparents.append(self.headers["traceparent"])
            if len(traceparents) == 1:
                self.respond(429, {"error": {"message": "Rate limit"}}, {"retry-after-ms": "1"})
                return
            message = {"role": "assistant", "content": ANSWER}
            completion = {
                "id": "chatcmpl-1",
                "object": "chat.completion",
                "created": 1,
                "model": request["model"],
                "choices": [{"index": 0, "finish_reason": "stop", "message": message}],
                "usage": {
                    "prompt_tokens": INPUT_TOKENS,
                    "completion_tokens": OUTPUT_TOKENS,
                    "total_tokens": INPUT_TOKENS + OUTPUT_TOKENS,
                },
            }
            self.respond(200, completion)

    with _serve(Handler) as address:
        yield f"http://{address}/v1", traceparents
