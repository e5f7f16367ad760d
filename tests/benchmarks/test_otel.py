# SPDX-License-Identifier: Apache-2.0
"""The OTLP bridge benchmarks run and report the expected cases and thresholds."""

from __future__ import annotations

import json

import pytest

from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow

THRESHOLDS = {
    "metrics of a Modbus read, configure()": 0.10,
    "metrics of a Modbus read, instrument()": 0.47,
    "spans of a Modbus read, configure()": 0.55,
    "spans of a Modbus read, instrument()": 1.6,
    "spans and metrics of a Modbus read, configure()": 0.35,
    "spans and metrics of a Modbus read, instrument()": 1.1,
    "spans and metrics of a Modbus read, configure(), exported": 0.35,
    "event exported as a log record, configure()": 0.5,
    "histogram with 100,000 tag values (over the cardinality limit), configure()": 1.60,
    "CPU time of a span with an ID and no catalog, configure()": None,
    "CPU time of a span with an ID and no catalog, instrument()": None,
}


def test_every_threshold_is_measured() -> None:
    arguments = ["--only", "otel", "--rounds", "1", "--share", "0.0001", "--json"]
    done = run_module("benchmarks", *arguments)

    assert done.returncode == 0, done.stderr
    rows = {row["case"]: row["threshold"] for row in json.loads(done.stdout)["otel"]["rows"]}
    assert rows.items() >= THRESHOLDS.items()
