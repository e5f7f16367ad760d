# SPDX-License-Identifier: Apache-2.0
"""The frameworks guide's trace per WebSocket message, on FastAPI and uvicorn."""

from __future__ import annotations

import pytest
from websockets.sync.client import connect

from tests.docs.page_runner import write_program
from tests.support.exporting import running_app
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.slow


def test_each_message_starts_a_trace_and_keeps_the_bound_fields(tmp_path, collector):
    write_program("opentelemetry/frameworks.md", "chargers.py", tmp_path)
    command = "uvicorn chargers:app --port {port}"
    with running_app(command, cwd=tmp_path, export_to=collector) as app:
        url = f"ws://127.0.0.1:{app.port}/chargers/north"
        with connect(url, proxy=None, open_timeout=WAIT_TIMEOUT_S) as socket:
            for text in ("start", "stop"):
                socket.send(text)
                assert socket.recv(WAIT_TIMEOUT_S) == text
        app.stop()

    messages = [span for span in collector.spans if span.name == "volt.message"]
    assert [span.attributes["charger"] for span in messages] == ["north", "north"]
    assert len({span.trace_id for span in collector.spans}) == 3  # including the connection's
