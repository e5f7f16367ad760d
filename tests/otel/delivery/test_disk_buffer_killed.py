# SPDX-License-Identifier: Apache-2.0
"""No reading is lost when the application and the collector are killed repeatedly."""

from __future__ import annotations

import signal
import sys
import textwrap
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from heliograph.store import DiskBuffer
from tests.support.collectors import FakeCollector, Rotel
from tests.support.exporting import exporting, running_app
from tests.support.plant import (
    PLANT_YAML,
)
from tests.support.waiting import wait_until

PROGRAM = """
    import itertools, os, sys, time
    from heliograph import default
    from heliograph.catalog import Catalog, load_text
    from heliograph.otel import Backoff, configure
    from heliograph.store import DiskBuffer

    catalog, folder, notes, url, first = sys.argv[1:]
    configure(
        url,
        catalogs=Catalog([load_text(catalog)]),
        disk_buffer=DiskBuffer(folder + "/kept", batch=0.05, resend_window=30, journal=folder),
        backoff=Backoff(0.02, 0.1),
    )
    read, out = default().event("plant.read"), os.open(notes, os.O_WRONLY | os.O_APPEND)
    for number in itertools.count(int(first)):
        read.execute({"level": number / 10, "system_time": number}, {"tank": str(number % 5)})
        os.write(out, b"%d\\n" % number)
        time.sleep(0.0005)
"""


def run_and_kill(folder: Path, notes: Path, url: str, meanwhile: Callable[[], object]) -> None:
    """Run the application, call `meanwhile` while it emits readings, and then kill it."""
    emitted = notes.read_text().split()
    first = int(emitted[-1]) + 2 if emitted else 1  # the last one may not be in the file
    program = textwrap.dedent(PROGRAM)
    command = [sys.executable, "-c", program, PLANT_YAML, str(folder), str(notes), url, str(first)]
    with running_app(command, cwd=folder) as app:

        def wait_for_more_readings() -> None:
            size = notes.stat().st_size
            wait_until(lambda: notes.stat().st_size >= size + 1500, process=app.process)

        wait_for_more_readings()
        meanwhile()
        wait_for_more_readings()
        assert app.stop(signal.SIGKILL) == -signal.SIGKILL


@pytest.mark.slow
def test_readings_survive_kills_of_the_application_and_the_collector(tmp_path: Path) -> None:
    notes = tmp_path / "notes"
    notes.touch()
    with FakeCollector() as collector, Rotel(collector.http, "http", tmp_path) as rotel:
        url = rotel.endpoint("http/protobuf")
        run_and_kill(tmp_path, notes, url, lambda: None)
        run_and_kill(tmp_path, notes, url, rotel.kill)
        run_and_kill(tmp_path, notes, url, lambda: None)  # the collector is down for the whole run
        run_and_kill(tmp_path, notes, url, rotel.start)
        with exporting(
            url, PLANT_YAML, disk_buffer=DiskBuffer(tmp_path / "kept", journal=tmp_path)
        ) as app:
            app.flush()
            health = app.bridge.health().signals["metrics"]
        emitted = {int(number) for number in notes.read_text().split()}

        def received_readings() -> Counter[tuple[int, float]]:
            return Counter(
                (point.time, point.value)
                for metric in collector.metrics
                if metric.name == "plant.level"
                for point in metric.points
            )

        collector.wait_until(lambda: emitted <= {time for time, _ in received_readings()})

    assert all(value == time / 10 for time, value in received_readings())
    assert {time for time, _ in received_readings()} - emitted <= {max(emitted) + 1} | {
        number + 1 for number in emitted if number + 1 not in emitted
    }
    assert (health.queued, health.dropped) == (0, {})
