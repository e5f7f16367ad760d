# SPDX-License-Identifier: Apache-2.0
"""The Modbus benchmarks run and report the expected cases and thresholds."""

from __future__ import annotations

import json

import pytest

from tests.benchmarks.support import run_module

pytestmark = pytest.mark.slow


THRESHOLDS = {
    ("sync read 1 mapping: CPU time", "pymodbus with decoding", 0.9),
    ("sync read 50 mappings: CPU time", "pymodbus with decoding", 0.5),
    ("sync write 1 mapping: CPU time", "pymodbus with encoding", 1.0),
    ("sync write 50 mappings: CPU time", "pymodbus with encoding", 1.0),
    ("sync read 1 mapping with configure()", "raw pymodbus with hand-written OpenTelemetry", 1.0),
    ("async read 1 mapping", "raw pymodbus", 1.30),
    ("async read 50 mappings", "raw pymodbus", 1.30),
    ("async read 1 mapping", "pymodbus with decoding", None),
    ("async read 50 mappings", "pymodbus with decoding", None),
    ("async read 1 mapping with configure()", "raw pymodbus", 2.40),
    ("async read 50 mappings with configure()", "raw pymodbus", 2.40),
    (
        "CPU time that configure() adds to an async read at 1% sampling",
        "the same without sampling",
        0.65,
    ),
    (
        "CPU time that configure() adds to an async read at 1% sampling, exported",
        "the same without sampling",
        0.65,
    ),
    ("async read 1 mapping, VirtualDevice server", "raw pymodbus", 1.30),
    ("async read 1 mapping, uvloop", "raw pymodbus", 1.30),
    ("async read 50 mappings, uvloop", "raw pymodbus", 1.30),
    (
        "read 200 scattered mappings: number of requests",
        "raw pymodbus, one request per mapping",
        0.05,
    ),
    ("async read 200 scattered mappings: total time", "raw pymodbus, one request per mapping", 0.1),
}


def test_every_threshold_is_measured() -> None:
    arguments = ("--only", "modboss", "--rounds", "1", "--share", "0.01", "--json")
    done = run_module("benchmarks", *arguments)
    assert done.returncode == 0, done.stderr

    rows = json.loads(done.stdout)["modboss"]["rows"]

    assert {(row["case"], row["baseline"], row["threshold"]) for row in rows} >= THRESHOLDS
    # `--share 0.01` polls 3 of the 300 devices. There are two CPU rows and one for missed polls.
    polled = [row for row in rows if row["case"].startswith("poll 3 devices x 40 mappings")]
    assert [row["threshold"] for row in polled] == [1.4, 2.1, 0]
    [requests] = [row for row in rows if row["case"].endswith("requests")]
    assert requests["ratio"] <= requests["threshold"]  # a count, so independent of timing
