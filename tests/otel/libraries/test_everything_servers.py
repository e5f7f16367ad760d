# SPDX-License-Identifier: Apache-2.0
"""Workers of real servers deliver what libraries make by OpenTelemetry's API, each item once."""

from __future__ import annotations

import subprocess
import urllib.request
from pathlib import Path

import pytest

from tests.otel.endpoints import http_receiver
from tests.otel.process.test_servers import (
    BIN,
    PATIENCE,
    REQUESTS,
    SERVERS,
    counted,
    environment,
    listens,
    retry,
)
from tests.ports import free_port

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", ["gunicorn, preloaded", "gunicorn with gevent", "uWSGI"])
def test_a_server_delivers_each_request(kind: str, tmp_path: Path) -> None:
    port = free_port()
    command = SERVERS[kind][0].replace("shop:wsgi", "library_shop:wsgi")
    program, *arguments = command.format(port=port).split()
    with http_receiver() as receiver, (tmp_path / "log").open("wb") as log:
        server = subprocess.Popen(
            [BIN / program, *arguments],
            cwd=tmp_path,
            env={**environment(receiver), "HOME": str(tmp_path)},
            stdout=log,
            stderr=log,
        )
        try:
            retry(lambda: listens(port), server)
            for number in range(REQUESTS):
                url = f"http://127.0.0.1:{port}/{number}"
                with urllib.request.urlopen(url, timeout=PATIENCE) as answer:
                    assert answer.read() == b"sold"
            assert counted(receiver) == (0, 0, 0)
            if kind == "uWSGI":
                # A worker skips its exit handlers if it is stopped before it has logged a request.
                retry(lambda: (tmp_path / "log").read_bytes().count(b" GET /") == REQUESTS, server)
            server.terminate()
            server.wait(PATIENCE)
        finally:
            server.kill()
        spans = [each for each in receiver.taken("traces") if each.name == "order"]
        sold = [each for each in receiver.taken("logs") if each.body.string_value == "sold"]

        assert len({span.span_id for span in spans}) == len(spans) == REQUESTS
        assert len({span.trace_id for span in spans}) == REQUESTS
        assert {log.span_id for log in sold} == {span.span_id for span in spans}
        assert (len(sold), counted(receiver)[2]) == (REQUESTS, REQUESTS), (
            tmp_path / "log"
        ).read_text()
