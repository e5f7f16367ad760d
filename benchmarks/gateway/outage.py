# SPDX-License-Identifier: Apache-2.0
"""Data loss test for the disk buffer: `python -m benchmarks.gateway.outage [--minutes 8]`.

A gateway polls simulated devices once per second and exports to VictoriaMetrics. The database is
down for 70% of the test. During that outage, the gateway is killed and restarted three times, once
while the disk is full. The disk is a tmpfs in a private mount namespace; if `unshare` is
unavailable, the disk is not filled.

Finally, every reading that the gateway logged is looked up in the database by timestamp and value.
The exit status is 1 if a reading is unaccounted for, or if the database has more than three
readings that the gateway never logged.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.gateway.parts import leave_nothing_behind
from benchmarks.gateway.rig import Rig

__all__ = ["OutageResult", "run"]

DEVICES = 100
VALUES_PER_DEVICE = 10
# The disk buffer is on a private tmpfs, so that filling it doesn't affect the machine's own disk.
DISK_SIZE_BYTES = 96 * 2**20
DISK_ENV_VAR = "HELIOGRAPH_OUTAGE_DISK"


@dataclass
class OutageResult:
    """Reading counts at the end of the test.

    Attributes:
        taken: Readings that the gateway reported, across all restarts.
        delivered: Reported readings that the database has with the same timestamp and value.
        waiting: Undelivered readings that remain in the disk buffer.
        dropped: Data points that the gateway reported as dropped, by reason.
        unexpected: Readings in the database that the gateway never reported.
    """

    taken: int = 0
    delivered: int = 0
    waiting: int = 0
    dropped: Counter[str] = field(default_factory=Counter)
    unexpected: int = 0

    @property
    def missing(self) -> int:
        """The number of readings that were not delivered, buffered or counted as dropped."""
        return self.taken - self.delivered - self.waiting - self.dropped.total()

    def lines(self) -> list[str]:
        """Return the counts as the lines of a Markdown table."""
        rows = [
            ("taken from the devices", self.taken),
            ("delivered with the original timestamp and value", self.delivered),
            ("still in the disk buffer", self.waiting),
            *((f"dropped: {reason}", count) for reason, count in sorted(self.dropped.items())),
            *([] if self.dropped else [("dropped", 0)]),
            ("missing", self.missing),
        ]
        return ["", "| readings | count |", "| --- | ---: |"] + [
            f"| {name} | {count:,} |" for name, count in rows
        ]


class _Scenario:
    """The steps of the test."""

    def __init__(self, rig: Rig, disk: Path | None) -> None:
        self._rig = rig
        self._disk = disk
        self._dropped: Counter[str] = Counter()

    def start(self) -> None:
        self._rig.database.start()
        self._rig.start()

    def kill_and_restart(self) -> None:
        self._record_drops()
        self._rig.end(signal.SIGKILL)
        self._rig.start()

    def fill_disk(self) -> None:
        if self._disk is not None:
            free = os.statvfs(self._disk)
            with (self._disk / "other").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, free.f_bavail * free.f_frsize)

    def free_disk(self) -> None:
        if self._disk is not None:
            (self._disk / "other").unlink()

    def _record_drops(self) -> None:
        exported = self._rig.state().get("export", {}).get("metrics", {})
        self._dropped += Counter(exported.get("dropped", {}))

    def finish(self) -> OutageResult:
        """Wait for the backlog to drain, stop the gateway, and count the readings."""
        rig = self._rig
        # The timeout resets as long as the database keeps receiving readings.
        drained = 5 * DEVICES * VALUES_PER_DEVICE
        rig.wait(lambda: _queued(rig) < drained, "draining the backlog", progress=rig.database.rows)
        self._record_drops()
        rig.end()
        taken, stored, waiting = rig.find()
        return OutageResult(
            taken.total(),
            (taken & stored).total(),
            ((waiting - stored) & taken).total(),
            self._dropped,
            len(stored.keys() - taken.keys()),  # duplicates of a reading don't count
        )


def _queued(rig: Rig) -> int:
    exported = rig.state().get("export", {}).get("metrics", {})
    return int(exported.get("queued", sys.maxsize))


def run(
    seconds: float, devices: int, log: Callable[[str], object], disk: Path | None = None
) -> OutageResult:
    """Run the test and return the reading counts.

    Args:
        seconds: Duration, excluding gateway startups and the final count.
        devices: Number of devices.
        log: Called with a progress message before each step.
        disk: Mount point of a file system that may be filled, or None to skip that step.
    """
    with tempfile.TemporaryDirectory(prefix="heliograph-outage-") as name:
        directory = Path(name)
        # The journal is on another file system, so a kill loses nothing while the disk is full.
        disk_buffer = (
            True if disk is None else {"directory": str(disk / "kept"), "journal": f"{name}/memory"}
        )
        with Rig(directory, devices, 1.0, disk_buffer, mappings=VALUES_PER_DEVICE) as rig:
            scenario = _Scenario(rig, disk)
            # Delay since the previous step as a fraction of the duration, description, action.
            plan: list[tuple[float, str, Callable[[], object]]] = [
                (
                    0.0,
                    f"starting a gateway that polls {devices} devices per second",
                    scenario.start,
                ),
                (0.1, "stopping the database", rig.database.stop),
                (0.15, "killing and restarting the gateway", scenario.kill_and_restart),
                (
                    0.15,
                    "filling the disk" if disk else "no tmpfs: skipping the full disk",
                    scenario.fill_disk,
                ),
                (0.1, "killing and restarting the gateway", scenario.kill_and_restart),
                (0.1, "freeing disk space", scenario.free_disk),
                (0.1, "killing and restarting the gateway", scenario.kill_and_restart),
                (0.1, "restarting the database", rig.database.start),
            ]
            began = time.monotonic()
            for fraction, description, action in plan:
                time.sleep(fraction * seconds)
                elapsed = int(time.monotonic() - began)
                log(f"{elapsed // 60}:{elapsed % 60:02}  {description}")
                action()
            time.sleep(0.2 * seconds)
            log("stopping the gateway and checking every reading against the database")
            return scenario.finish()


def _rerun_with_tmpfs(arguments: list[str]) -> int | None:
    """Rerun this module in a private mount namespace with a tmpfs.

    Returns:
        The exit status, or None if the namespace can't be created.
    """
    command = ["unshare", "--mount", "--map-root-user"]
    if (
        shutil.which("unshare") is None
        or subprocess.run([*command, "true"], check=False).returncode
    ):
        return None
    with tempfile.TemporaryDirectory(prefix="heliograph-disk-") as disk:
        script = 'mount -t tmpfs -o size="$1" outage "$2" && shift 2 && exec "$@"'
        rerun = [sys.executable, "-m", "benchmarks.gateway.outage", *arguments]
        return subprocess.run(
            [*command, "sh", "-c", script, "outage", str(DISK_SIZE_BYTES), disk, *rerun],
            env={**os.environ, DISK_ENV_VAR: disk},
            check=False,
        ).returncode


def main(arguments: list[str] | None = None) -> int:
    """Run the test, print the results, and return the exit status."""
    argv = sys.argv[1:] if arguments is None else arguments
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gateway.outage", description=__doc__
    )
    parser.add_argument(
        "--minutes", type=float, default=8.0, help="duration (default: %(default)s)"
    )
    parser.add_argument(
        "--devices", type=int, default=DEVICES, help="number of devices (default: %(default)s)"
    )
    options = parser.parse_args(argv)
    if DISK_ENV_VAR not in os.environ:
        code = _rerun_with_tmpfs(argv)
        if code is not None:
            return code
    leave_nothing_behind()
    disk = os.environ.get(DISK_ENV_VAR)
    result = run(
        60 * options.minutes,
        options.devices,
        lambda text: print(text, flush=True),
        None if disk is None else Path(disk),
    )
    print("\n".join(result.lines()))
    # Each of the three kills can fall between the export of a reading and its log entry.
    return int(result.missing != 0 or result.unexpected > 3)


if __name__ == "__main__":
    raise SystemExit(main())
