# SPDX-License-Identifier: Apache-2.0
"""Workers of real servers export each item of library telemetry exactly once."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.otel.process.servers import REQUEST_COUNT, SERVERS, count_received, running_shop
from tests.support.scripted_collector import ScriptedCollector

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", ["gunicorn, preloaded", "gunicorn with gevent", "uWSGI"])
def test_server_exports_every_request(
    kind: str, receiver: ScriptedCollector, tmp_path: Path
) -> None:
    command = SERVERS[kind].command.replace("shop:wsgi", "library_shop:wsgi")
    with running_shop(command, receiver, tmp_path) as server:
        SERVERS[kind].wait_for_workers(server)
        for number in range(REQUEST_COUNT):
            assert server.request(f"/{number}") == "sold"
        assert count_received(receiver) == (0, 0, 0)
        if kind == "uWSGI":
            # A worker skips its exit handlers if it is stopped before it has logged a request.
            server.wait_for_output(" GET /", REQUEST_COUNT)
        server.stop()
    spans = [span for span in receiver.accepted("traces") if span.name == "order"]
    sold = [log for log in receiver.accepted("logs") if log.body.string_value == "sold"]

    assert len({span.span_id for span in spans}) == len(spans) == REQUEST_COUNT
    assert len({span.trace_id for span in spans}) == REQUEST_COUNT
    assert {log.span_id for log in sold} == {span.span_id for span in spans}
    assert (len(sold), count_received(receiver).orders) == (REQUEST_COUNT, REQUEST_COUNT)
