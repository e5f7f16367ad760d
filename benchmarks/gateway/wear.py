# SPDX-License-Identifier: Apache-2.0
"""Measure the disk wear that a gateway causes, in bytes written per reading.

Run `python -m benchmarks.gateway.wear [--minutes 10] [--rate 50]` as root. The collector is
unreachable unless `--there` is given. Each gateway gets a dedicated ext4 image on a loop device,
whose block statistics count every write, including the file system's journal. One gateway keeps the
journal of its disk buffer in memory, as on a dedicated host. The other keeps it on disk, as in a
container.

By default, Linux writes dirty pages back after 30 seconds, even without an fsync. These writes add
to the wear, but a host may be configured to delay them, so the benchmark emulates the default.
"""

from __future__ import annotations

import argparse
import ctypes
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks.gateway.parts import leave_nothing_behind
from benchmarks.gateway.rig import Rig

__all__ = ["run"]

SECONDS_PER_DAY = 86400
JOURNAL_LOCATIONS = ("memory", "disk")
# The first minutes aren't representative, because files are created and first written then.
WARM_UP_S = 110.0
IN_NAMESPACE_ENV = "HELIOGRAPH_WEAR_MOUNTS"


# The Linux defaults of vm.dirty_expire_centisecs and vm.dirty_writeback_centisecs.
DIRTY_EXPIRE_S, WRITEBACK_INTERVAL_S = 30.0, 5.0
# WAIT_BEFORE | WRITE | WAIT_AFTER. `sync_file_range` writes a file's data but not its metadata.
SYNC_FLAGS = 7


class Writeback(threading.Thread):
    """A thread that emulates the default Linux writeback on one file system."""

    def __init__(self, mount_point: Path) -> None:
        super().__init__(daemon=True)
        self._mount_point = mount_point
        self._written: dict[int, int] = {}
        self._changed: dict[int, float] = {}
        self._device = device(mount_point)
        self._stopped = threading.Event()

    def run(self) -> None:
        name = (self._device / "uevent").read_text("ascii").partition("DEVNAME=")[2].split()[0]
        libc = ctypes.CDLL(None)
        libc.sync_file_range.argtypes = [ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_int]
        metadata = time.monotonic()
        while not self._stopped.wait(WRITEBACK_INTERVAL_S):
            for path in self._expired_files():
                self._sync(path, lambda file: libc.sync_file_range(file, 0, 0, SYNC_FLAGS))
            if time.monotonic() - metadata >= DIRTY_EXPIRE_S:
                metadata = time.monotonic()
                self._sync(Path("/dev") / name, os.fsync)

    def _expired_files(self) -> Iterator[Path]:
        """Yield the files that are due for writeback. A new mtime marks a file as dirty again."""
        for path in self._mount_point.rglob("*"):
            try:
                found = path.stat()
            except OSError:  # deleted since it was listed
                continue
            if path.is_file() and found.st_mtime_ns != self._written.get(found.st_ino):
                since = self._changed.setdefault(found.st_ino, time.monotonic())
                if time.monotonic() - since >= DIRTY_EXPIRE_S:
                    yield path
                    del self._changed[found.st_ino]
                    self._written[found.st_ino] = found.st_mtime_ns

    @staticmethod
    def _sync(path: Path, write: Callable[[int], object]) -> None:
        try:
            file = os.open(path, os.O_RDONLY)
        except OSError:
            return
        try:
            write(file)
        finally:
            os.close(file)

    def stop(self) -> None:
        """Stop the thread, so that the file system can be unmounted."""
        self._stopped.set()
        self.join()


@contextmanager
def disk(folder: Path, name: str) -> Iterator[Path]:
    """Create and mount an ext4 image with emulated writeback, and yield its mount point."""
    image, mount_point = folder / f"{name}.img", folder / name
    with image.open("wb") as file:
        file.truncate(2**30)
    # With lazy initialization, the kernel would keep formatting during the measurement.
    eager = "lazy_itable_init=0,lazy_journal_init=0"
    subprocess.run(["mkfs.ext4", "-q", "-F", "-E", eager, str(image)], check=True)
    mount_point.mkdir()
    subprocess.run(["mount", "-o", "loop", str(image), str(mount_point)], check=True)
    writeback = Writeback(mount_point)
    writeback.start()
    try:
        yield mount_point
    finally:
        writeback.stop()
        subprocess.run(["umount", str(mount_point)], check=True)


def device(mount_point: Path) -> Path:
    """Return the sysfs directory of a file system's block device."""
    number = mount_point.stat().st_dev
    return Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")


def bytes_written(mount_point: Path) -> int:
    """Return the number of bytes written to a file system's block device so far."""
    return 512 * int((device(mount_point) / "stat").read_text("ascii").split()[6])


def run(
    seconds: float, rate: int, locations: Sequence[str], *, collector_up: bool = False
) -> dict[str, tuple[int, int]]:
    """Return the number of readings and of bytes written, by the location of the journal."""
    values = 40 if rate >= 1000 else 10
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-wear-")))
        memory = stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        rigs: dict[str, tuple[Rig, Path]] = {}
        for name in locations:
            mount_point = stack.enter_context(disk(folder, name))
            (folder / f"{name}-files").mkdir()
            disk_buffer = {
                "directory": str(mount_point / "kept"),
                "journal": memory if name == "memory" else str(mount_point / "journal"),
            }
            files = folder / f"{name}-files"
            rig = Rig(files, rate // values, 1.0, disk_buffer, mappings=values, interval=60.0)
            rigs[name] = (stack.enter_context(rig), mount_point)
            if collector_up:
                rig.database.start()
            rig.start()
        time.sleep(WARM_UP_S)
        before = {
            name: (rig.taken().total(), bytes_written(mount_point))
            for name, (rig, mount_point) in rigs.items()
        }
        time.sleep(seconds)
        return {
            name: (
                rig.taken().total() - before[name][0],
                bytes_written(mount_point) - before[name][1],
            )
            for name, (rig, mount_point) in rigs.items()
        }


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark in a private mount namespace, and print a Markdown table."""
    argv = sys.argv[1:] if arguments is None else arguments
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.wear", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10.0, help="default: %(default)s")
    parser.add_argument("--rate", type=int, default=50, help="readings per second; default: 50")
    parser.add_argument(
        "--latest", choices=JOURNAL_LOCATIONS, help="journal location; default: both"
    )
    parser.add_argument("--there", action="store_true", help="keep the collector reachable")
    options = parser.parse_args(argv)
    if IN_NAMESPACE_ENV not in os.environ:
        if shutil.which("unshare") is None or os.getuid() != 0:
            parser.error("mounting the disk images requires root and the unshare command")
        command = [sys.executable, "-m", "benchmarks.gateway.wear", *argv]
        return subprocess.run(
            ["unshare", "--mount", *command], env={**os.environ, IN_NAMESPACE_ENV: "1"}, check=False
        ).returncode
    leave_nothing_behind()
    locations = [options.latest] if options.latest else JOURNAL_LOCATIONS
    found = run(60 * options.minutes, options.rate, locations, collector_up=options.there)
    print("\n| journal location | readings | bytes per reading | MB per day |")
    print("| --- | ---: | ---: | ---: |")
    for name, (readings, size) in found.items():
        each = size / readings
        mb_per_day = each * options.rate * SECONDS_PER_DAY / 1e6
        print(f"| {name} | {readings:,} | {each:.1f} | {mb_per_day:.0f} |")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
