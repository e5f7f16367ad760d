# SPDX-License-Identifier: Apache-2.0
"""The first item that a full queue or disk buffer drops is logged while the application runs."""

from __future__ import annotations

import asyncio
import secrets
import sys
import threading
from types import SimpleNamespace

import pytest

from heliograph.otel._delivery import export_reporter
from heliograph.otel._delivery.export_reporter import OverflowWarning
from heliograph.store import DiskBuffer
from heliograph.testing import FrozenClock
from tests.support.bakery import bakery_catalog
from tests.support.exporting import unreachable_endpoint
from tests.support.scripted_collector import Response
from tests.support.sdk_exporters import RecordingExporter, install_exporter
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until


def overflow_warnings(caplog):
    return [message for message in caplog.messages if message.startswith("Dropping")]


def bake_without_blocking(telemetry, times):
    """Emit spans that hardly compress, from an event loop."""

    async def bake():
        for _ in range(times):
            with telemetry.span("bakery.bake", {"oven": secrets.token_hex(400)}):
                pass

    asyncio.run(bake())


def test_slow_collector_causes_a_warning_before_the_round_ends(
    start_export, telemetry, receiver, caplog
):
    first, second = threading.Event(), threading.Event()
    receiver.enqueue(Response(release=first), Response(release=second))
    start_export(receiver, bakery_catalog(), signals=["traces"], queue_size=8, batch_size=2)
    bake_without_blocking(telemetry, 20)

    first.set()
    receiver.wait_until(lambda: len(receiver.received) == 2)
    warnings = overflow_warnings(caplog)
    second.set()

    assert len(warnings) == 1
    assert receiver.endpoint() in warnings[0]
    assert "queue_size" in warnings[0]


@pytest.mark.medium
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no disk buffer")
def test_full_disk_buffer_causes_a_warning(start_export, telemetry, tmp_path, caplog):
    buffer = DiskBuffer(tmp_path, size=2**20)
    bridge = start_export(
        unreachable_endpoint(), bakery_catalog(), signals=["traces"], disk_buffer=buffer
    )

    def overflow():
        bake_without_blocking(telemetry, 500)
        bridge.flush(WAIT_TIMEOUT_S)
        return overflow_warnings(caplog)

    wait_until(overflow)

    assert "the disk buffer is full" in overflow_warnings(caplog)[0]


@pytest.mark.medium
def test_slow_additional_exporter_causes_a_warning(
    start_export, telemetry, receiver, tmp_path, monkeypatch, caplog
):
    release = threading.Event()
    exporter = RecordingExporter(lambda _: release.wait(WAIT_TIMEOUT_S) and None)
    install_exporter(lambda: exporter, tmp_path, monkeypatch)
    monkeypatch.setenv("OTEL_TRACES_EXPORTER", "otlp,vendor")
    start_export(receiver, bakery_catalog(), signals=["traces"], queue_size=8, batch_size=2)
    bake_without_blocking(telemetry, 20)

    release.set()
    wait_until(lambda: "Dropping traces for vendor" in caplog.text)

    assert sum("vendor" in warning for warning in overflow_warnings(caplog)) == 1


def test_warning_is_only_repeated_after_a_minute_without_drops(monkeypatch, caplog):
    clock = FrozenClock()
    fake_time = SimpleNamespace(monotonic=lambda: clock.monotonic_ns() / 1e9)
    monkeypatch.setattr(export_reporter, "time", fake_time)
    warning = OverflowWarning("traces", "the collector")

    for dropped in range(1, 10):
        warning.update({"queue_full": dropped})
        clock.advance(100)
    assert len(overflow_warnings(caplog)) == 1

    warning.update({"queue_full": 9})
    warning.update({"queue_full": 10})
    assert len(overflow_warnings(caplog)) == 2
