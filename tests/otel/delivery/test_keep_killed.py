# SPDX-License-Identifier: Apache-2.0
"""Programs and collectors that are killed again and again: every reading arrives all the same."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from heliograph import Telemetry
from heliograph.catalog import Catalog, load_text
from heliograph.otel import configure
from heliograph.store import Keep
from tests.otel.delivery.test_keep import PLANT
from tests.support.collectors import FakeCollector, Rotel

PROGRAM = """
    import itertools, os, sys, time
    from heliograph import default
    from heliograph.catalog import Catalog, load_text
    from heliograph.otel import Backoff, configure
    from heliograph.store import Keep
    from tests.otel.delivery.test_keep import PLANT

    folder, notes, url, first = sys.argv[1:]
    configure(
        url,
        catalogs=Catalog([load_text(PLANT)]),
        keep=Keep(folder + "/kept", batch=0.05, again=30, journal=folder),
        backoff=Backoff(0.02, 0.1),
    )
    read, out = default().event("plant.read"), os.open(notes, os.O_WRONLY | os.O_APPEND)
    for number in itertools.count(int(first)):
        read.execute({"level": number / 10, "system_time": number}, {"tank": str(number % 5)})
        os.write(out, b"%d\\n" % number)
        time.sleep(0.0005)
"""


def run_and_kill(folder: Path, notes: Path, url: str, meanwhile: Callable[[], object]) -> None:
    """Run the program until it has noted some hundred readings, and longer; then kill it."""
    noted = notes.read_text().split()
    first = int(noted[-1]) + 2 if noted else 1  # one may have been taken, and not noted
    program = textwrap.dedent(PROGRAM)
    process = subprocess.Popen(
        [sys.executable, "-c", program, folder, notes, url, str(first)],
        cwd=Path(__file__).parents[3],
    )

    def go_on() -> None:
        size = notes.stat().st_size
        while notes.stat().st_size < size + 1500 and process.poll() is None:
            os.sched_yield()

    go_on()
    meanwhile()
    go_on()
    process.send_signal(signal.SIGKILL)
    assert process.wait() == -signal.SIGKILL


@pytest.mark.slow
def test_every_reading_arrives_whoever_is_killed(tmp_path: Path) -> None:
    notes = tmp_path / "notes"
    notes.touch()
    with FakeCollector() as far, Rotel(far.http, "http", tmp_path) as collector:
        url = collector.endpoint("http/protobuf")
        run_and_kill(tmp_path, notes, url, lambda: None)
        run_and_kill(tmp_path, notes, url, collector.kill)
        run_and_kill(tmp_path, notes, url, lambda: None)  # the collector is away all the time
        run_and_kill(tmp_path, notes, url, collector.start)
        with configure(
            url,
            catalogs=Catalog([load_text(PLANT)]),
            telemetry=Telemetry(),
            keep=Keep(tmp_path / "kept", journal=tmp_path),
        ) as bridge:
            assert bridge.flush(60)
            health = bridge.health().signals["metrics"]
        noted = {int(each) for each in notes.read_text().split()}

        def found() -> Counter[tuple[int, float]]:
            return Counter(
                (point.time, point.value)
                for metric in far.metrics
                if metric.name == "plant.level"
                for point in metric.points
            )

        far.wait_until(lambda: noted <= {time for time, _ in found()})

    assert all(value == time / 10 for time, value in found())
    assert {time for time, _ in found()} - noted <= {max(noted) + 1} | {
        each + 1 for each in noted if each + 1 not in noted
    }
    assert (health.queued, health.dropped) == (0, {})
