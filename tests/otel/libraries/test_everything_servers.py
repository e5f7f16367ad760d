# SPDX-License-Identifier: Apache-2.0
"""Workers of real servers deliver what libraries make by OpenTelemetry's API, each item once."""

from __future__ import annotations

import subprocess
import urllib.request
from pathlib import Path

import pytest

from tests.otel.process.test_servers import PATIENCE, REQUESTS, SERVERS, counted, environment
from tests.support.ports import free_port, is_listening
from tests.support.processes import BIN
from tests.support.scripted_collector import serve_otlp_http
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", ["gunicorn, preloaded", "gunicorn with gevent", "uWSGI"])
def test_a_server_delivers_each_request(kind: str, tmp_path: Path) -> None:
    port = free_port()
    command = SERVERS[kind][0].replace("shop:wsgi", "library_shop:wsgi")
    program, *arguments = command.format(port=port).split()
    with serve_otlp_http() as receiver, (tmp_path / "log").open("wb") as log:
        server = subprocess.Popen(
            [BIN / program, *arguments],
            cwd=tmp_path,
            env={**environment(receiver), "HOME": str(tmp_path)},
            stdout=log,
            stderr=log,
        )
        try:
            wait_until(lambda: is_listening(port), process=server)
            for number in range(REQUESTS):
                url = f"http://127.0.0.1:{port}/{number}"
                with urllib.request.urlopen(url, timeout=PATIENCE) as answer:
                    assert answer.read() == b"sold"
            assert counted(receiver) == (0, 0, 0)
            if kind == "uWSGI":
                # A worker skips its exit handlers if it is stopped before it has logged a request.
                wait_until(
                    lambda: (tmp_path / "log").read_bytes().count(b" GET /") == REQUESTS,
                    process=server,
                )
            server.terminate()
            server.wait(PATIENCE)
        finally:
            server.kill()
        spans = [each for each in receiver.accepted("traces") if each.name == "order"]
        sold = [each for each in receiver.accepted("logs") if each.body.string_value == "sold"]

        assert len({span.span_id for span in spans}) == len(spans) == REQUESTS
        assert len({span.trace_id for span in spans}) == REQUESTS
        assert {log.span_id for log in sold} == {span.span_id for span in spans}
        assert (len(sold), counted(receiver)[2]) == (REQUESTS, REQUESTS), (
            tmp_path / "log"
        ).read_text()
