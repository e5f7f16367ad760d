# SPDX-License-Identifier: Apache-2.0
"""A clock that differs from the collector's is reported once, and timestamps aren't corrected."""

from __future__ import annotations

import threading
import time
from email.utils import formatdate

import pytest

from heliograph.otel._delivery import clock_check
from tests.support.collectors import FakeCollector, Rotel
from tests.support.exporting import run_script

APPLICATION = """
import sys, time

offset_s = int(sys.argv[1])
real_time_ns = time.time_ns
time.time_ns = lambda: real_time_ns() + offset_s * 10**9
time.time = lambda: time.time_ns() / 1e9

import heliograph
from heliograph import otel

bridge = otel.configure(service_name="north", protocol=sys.argv[2])
for _ in range(3):
    with heliograph.span("shop.checkout"):
        pass
    bridge.flush()
"""


@pytest.fixture
def first_check(monkeypatch):
    """Let the process warn again, even if an earlier test has caused the warning."""
    monkeypatch.setattr(clock_check, "_warned", threading.Lock())


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("protocol", "offset_s", "direction"),
    [("http/protobuf", -600, "behind"), ("grpc", 600, "ahead of")],
)
def test_wrong_clock_is_logged_once_and_not_corrected(tmp_path, protocol, offset_s, direction):
    with FakeCollector() as backend, Rotel(backend.endpoint(), "http", tmp_path) as rotel:
        started_at = time.time()
        result = run_script(
            APPLICATION, str(offset_s), protocol, export_to=rotel.endpoint(protocol)
        )
        backend.wait_until(lambda: len(backend.spans) == 3)

    assert result.stderr.count("clock is about") == 1
    assert direction in result.stderr
    for span in backend.spans:
        assert started_at <= span.start / 1e9 - offset_s <= time.time()


@pytest.mark.usefixtures("first_check")
@pytest.mark.parametrize(
    ("collector_offset_s", "response_time_s", "warns"),
    [
        (0, 0, False),
        (55, 0, False),
        (-55, 0, False),
        (-90, 90, False),
        (90, 0, True),
        (-90, 0, True),
    ],
)
def test_only_an_offset_of_over_a_minute_warns(caplog, collector_offset_s, response_time_s, warns):
    now = time.time()

    clock_check.check_clock(formatdate(now + collector_offset_s), sent_at=now - response_time_s)

    assert ("NTP" in caplog.text) is warns


@pytest.mark.usefixtures("first_check")
@pytest.mark.parametrize("header", ["", "soon", "0", "Mon, 99 Jan 99999999999 00:00:00 GMT"])
def test_invalid_date_is_ignored(caplog, header):
    clock_check.check_clock(header, sent_at=time.time())

    assert not caplog.records
