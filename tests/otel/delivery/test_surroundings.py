# SPDX-License-Identifier: Apache-2.0
"""The export where the machine has a proxy and a .netrc."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from heliograph import Telemetry
from heliograph.otel import Backoff, FlushResult, configure
from tests.otel.bakery import bakery
from tests.otel.endpoints import Receiver, Reply, grpc_receiver, http_receiver
from tests.timeouts import WAIT_TIMEOUT_S


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with http_receiver() as receiver:
        yield receiver


@pytest.fixture
def export() -> Callable[..., FlushResult]:
    """Exports one span to an endpoint."""

    def export(endpoint: str, **options: Any) -> FlushResult:
        telemetry = Telemetry()
        settings: dict[str, Any] = {
            "catalogs": bakery(),
            "signals": ["traces"],
            "backoff": Backoff(600, 600),
        }
        bridge = configure(endpoint, telemetry=telemetry, **settings, **options)
        with telemetry.span("bakery.knead"):
            pass
        result = bridge.flush(WAIT_TIMEOUT_S)
        bridge.shutdown(0)
        return result

    return export


@pytest.mark.parametrize("protocol", ["http/protobuf", "grpc"])
def test_a_collector_on_this_machine_needs_no_proxy(
    protocol: str, export: Callable[..., FlushResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    with (grpc_receiver if protocol == "grpc" else http_receiver)() as receiver:
        for host in ("127.0.0.1", "localhost"):
            assert export(f"http://{host}:{receiver.port}", protocol=protocol)


def test_a_failure_names_the_proxy(
    receiver: Receiver, export: Callable[..., FlushResult], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", f"http://me:secret@127.0.0.1:{receiver.port}")
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.delenv("NO_PROXY", raising=False)
    receiver.then(Reply(403))

    result = export("http://collector.example:4318")

    through = f"through the proxy http://127.0.0.1:{receiver.port}"
    assert result.errors == {"traces": f"HTTP status 403 Forbidden, {through}"}


def test_netrc_does_not_replace_a_header(
    receiver: Receiver,
    export: Callable[..., FlushResult],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    file = tmp_path / "netrc"
    file.write_text("default login me password secret\n", encoding="utf-8")
    monkeypatch.setenv("NETRC", str(file))

    assert export(f"http://127.0.0.1:{receiver.port}", headers={"Authorization": "Bearer key"})

    (request,) = receiver.arrived
    assert request.headers["authorization"] == "Bearer key"
