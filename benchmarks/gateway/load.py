# SPDX-License-Identifier: Apache-2.0
"""Load test of one gateway: its CPU use, its memory use and whether it keeps up.

`heliograph gateway` runs as a subprocess with traces, metrics and logs enabled, and polls simulated
devices in a second subprocess. Every value changes on every poll, which is the worst case. CPU time
and RSS are sampled from `/proc` after a warm-up. This process receives and decodes the OTLP export,
so that the result doesn't rely on the gateway's own counters: a poll only counts if its span was
received.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from benchmarks.gateway.watching import Sample, processor, sample, slope
from benchmarks.others import Bystander, Others
from heliograph.apps.collect import Batch, HistogramPoint, NumberPoint, Receiver

__all__ = [
    "DEVICES",
    "MAPPINGS",
    "ROOT",
    "Load",
    "counting_plant",
    "measure",
    "plant",
    "write_files",
]

ROOT = Path(__file__).parents[2]
DEVICES = 100
MAPPINGS = 40
PERIOD = 1.0
PATIENCE = 180.0  # startup timeout, in seconds
SAMPLE_INTERVAL_S = 5.0


@dataclass
class Load:
    """The results of a load test.

    Attributes:
        devices: Number of polled devices.
        seconds: Duration of the measurement, excluding the warm-up.
        expected: Number of polls scheduled in that time.
        readings: Number of those polls whose span was received and reports success.
        values: Number of value changes since startup, according to the gateway's metrics.
        skipped: Number of polls skipped since startup, according to the gateway's metrics.
        failed: Number of scheduled polls whose span reports an error.
        samples: Resource usage samples of the gateway process, taken after the warm-up.
        baseline_samples: Samples of the baseline process, which runs concurrently, if there is one.
        warm_up: Duration of the warm-up, in seconds.
        exported: The export statistics that the gateway prints at shutdown, by signal.
        received: Number of received spans, log events and metric points.
        lag: Maximum delay of a poll's start in seconds, according to the gateway's metrics.
        others: Fraction of all CPUs that other processes used, or None if unknown.
        stall: Maximum scheduling delay of an idle thread, in seconds.
        exit_code: The gateway's exit code.
    """

    devices: int
    seconds: float = 0.0
    expected: int = 0
    readings: int = 0
    values: int = 0
    skipped: int = 0
    failed: int = 0
    samples: list[Sample] = field(default_factory=list)
    baseline_samples: list[Sample] = field(default_factory=list)
    warm_up: float = 0.0
    exported: dict[str, Any] = field(default_factory=dict)
    received: Counter[str] = field(default_factory=Counter)
    lag: float = 0.0
    others: float | None = None
    stall: float = 0.0
    exit_code: int | None = None

    @property
    def cpu_share(self) -> float:
        """The gateway's CPU use, as a fraction of one core."""
        return processor(self.samples)

    @property
    def memory_growth(self) -> float:
        """The growth of the gateway's RSS, in MiB per 10 minutes."""
        return 600 * slope([(each.at, each.memory) for each in self.samples])

    @property
    def missed(self) -> int:
        """The number of polls that were skipped, failed or never received."""
        return max(self.skipped, self.expected - self.readings, 0)

    @property
    def dropped(self) -> int:
        """The number of items that the exporter dropped, over all signals."""
        return sum(sum(each["dropped"].values()) for each in self.exported.values())


class _Collector:
    """Aggregates the telemetry that the gateway exports."""

    def __init__(self) -> None:
        self.received: Counter[str] = Counter()
        self.readings: defaultdict[object, list[tuple[int, bool]]] = defaultdict(list)
        self.sums: dict[tuple[str, object], float] = {}
        self.lag = 0.0
        self._lock = threading.Lock()

    def add_batch(self, batch: Batch) -> None:
        with self._lock:
            self.received["spans"] += len(batch.spans)
            self.received["log events"] += len(batch.logs)
            for span in batch.spans:
                if span.name == "modboss.read":
                    device = span.attributes["server.port"]
                    self.readings[device].append((span.start, span.status != "error"))
            for metric in batch.metrics:
                self.received["metric points"] += len(metric.points)
                if metric.name == "modboss.poll.lag":
                    for point in metric.points:
                        if isinstance(point, HistogramPoint):
                            self.lag = max(self.lag, point.max or 0.0)
                if metric.kind == "sum":
                    for point in metric.points:
                        if isinstance(point, NumberPoint) and point.value is not None:
                            key = (metric.name, tuple(sorted(map(str, point.attributes.items()))))
                            self.sums[key] = point.value

    def total(self, name: str) -> int:
        """Return the latest value of a counter, summed over all of its series."""
        return round(sum(value for (each, _), value in self.sums.items() if each == name))


@contextmanager
def plant(devices: int) -> Iterator[list[str]]:
    """Run simulated devices in a subprocess, and yield their ports."""
    with counting_plant(devices) as (ports, _):
        yield ports


@contextmanager
def counting_plant(devices: int) -> Iterator[tuple[list[str], Callable[[], int]]]:
    """Like `plant`, but also yield a function that returns the number of registers served."""
    process = subprocess.Popen(
        [sys.executable, "-m", "benchmarks.gateway.plant", str(devices)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    stdin, stdout = process.stdin, process.stdout

    def registers_served() -> int:
        print(file=stdin, flush=True)
        return int(stdout.readline())

    try:
        yield stdout.readline().split(), registers_served
    finally:
        stdin.close()  # makes the subprocess exit
        stdout.close()
        process.wait()


@contextmanager
def _baseline(devices: int, environment: dict[str, str]) -> Iterator[int]:
    """Run the baseline with separate devices and a separate receiver, and yield its process ID."""
    with plant(devices) as ports, Receiver(lambda _: None) as receiver:
        arguments = [f"http://{receiver.http}", str(MAPPINGS), *ports]
        with subprocess.Popen(
            [sys.executable, "-m", "benchmarks.gateway.baseline", *arguments],
            stdout=subprocess.PIPE,
            env=environment,
            cwd=ROOT,
        ) as process:
            try:
                assert process.stdout is not None
                if not process.stdout.readline():
                    raise RuntimeError("the baseline exited before it had read all devices")
                yield process.pid
            finally:
                process.kill()


def write_files(folder: Path, ports: list[str], endpoint: str, *, disk_buffer: bool = True) -> Path:
    """Write the gateway configuration and the device schema. Return the configuration's path."""
    mappings = {
        f"value_{number:02}": {"address": number, "codec": "int16", "unit": "Cel", "scale": 0.1}
        for number in range(MAPPINGS)
    }
    mappings["value_00"]["alarm_above"] = 1e6
    (folder / "meter.yaml").write_text(
        json.dumps({"schema": "Meter", "holding_registers": mappings}), encoding="utf-8"
    )
    document = {
        "devices": {
            f"meter-{number:03}": {
                "address": f"tcp://127.0.0.1:{port}",
                "schema": "meter.yaml",
                "groups": {"default": {"every": PERIOD}},
            }
            for number, port in enumerate(ports)
        },
        "cluster": {"name": "g1@127.0.0.1", "listen": "127.0.0.1:0", "startup_timeout": 0.1},
        "otlp": {"endpoint": endpoint, "metric_interval": 10},
        "disk_buffer": disk_buffer,
        "health": "127.0.0.1:0",
    }
    path = folder / "gateway.yaml"
    path.write_text(json.dumps(document), encoding="utf-8")
    return path


def measure(
    seconds: float,
    *,
    devices: int = DEVICES,
    warm_up: float | None = None,
    baseline: bool = False,
    log: Callable[[str], object] = lambda _: None,
) -> Load:
    """Measure a gateway for `seconds`, optionally alongside the baseline.

    The warm-up defaults to a third of that time, or to five minutes if that is less.
    """
    load = Load(devices, warm_up=min(seconds / 3, 300) if warm_up is None else warm_up)
    environment = {key: text for key, text in os.environ.items() if not key.startswith("OTEL_")}
    collector = _Collector()
    others = Others()
    with (
        tempfile.TemporaryDirectory(prefix="heliograph-load-") as name,
        plant(devices) as ports,
        Receiver(collector.add_batch) as receiver,
        _baseline(devices, environment) if baseline else nullcontext() as baseline_pid,
        Bystander(PERIOD / 2) as bystander,
    ):
        path = write_files(Path(name), ports, f"http://{receiver.http}")
        process = subprocess.Popen(
            [sys.executable, "-m", "heliograph", "gateway", str(path), "--json"],
            stdout=subprocess.PIPE,
            text=True,
            env=environment,
        )
        lines: list[dict[str, Any]] = []
        reader = threading.Thread(target=_read, args=(process, lines))
        reader.start()
        try:
            _monitor(load, process, baseline_pid, seconds, lines, log)
        finally:
            process.send_signal(signal.SIGTERM)
            load.exit_code = process.wait()
            reader.join()
            assert process.stdout is not None
            process.stdout.close()
    load.others, load.stall = others.share(), bystander.longest
    _summarize(load, collector, lines)
    return load


def _read(process: subprocess.Popen[str], lines: list[dict[str, Any]]) -> None:
    assert process.stdout is not None
    lines.extend(json.loads(line) for line in process.stdout)


def _count_acquired_devices(lines: list[dict[str, Any]]) -> int:
    return sum(each.get("event") == "gateway.device.taken" for each in [*lines])


def _monitor(
    load: Load,
    process: subprocess.Popen[str],
    baseline_pid: int | None,
    seconds: float,
    lines: list[dict[str, Any]],
    log: Callable[[str], object],
) -> None:
    until = time.monotonic() + PATIENCE
    while _count_acquired_devices(lines) < load.devices:
        if process.poll() is not None or time.monotonic() > until:
            raise RuntimeError(f"the gateway failed to start: {lines[-1:]}")
        time.sleep(0.1)
    log(f"{load.devices} devices x {MAPPINGS} registers every {PERIOD:g} s; warming up")
    time.sleep(load.warm_up)
    began = time.monotonic()
    while True:
        latest = sample(process.pid)
        if latest is None:
            raise RuntimeError(f"the gateway has exited: {lines[-1:]}")
        load.samples.append(latest)
        if baseline_pid is not None:
            if (baseline := sample(baseline_pid)) is None or not baseline.memory:
                raise RuntimeError("the baseline has exited")
            load.baseline_samples.append(baseline)
        elapsed = time.monotonic() - began
        if len(load.samples) % 12 == 0:
            log(
                f"{elapsed:6.0f} s  {100 * load.cpu_share:5.1f} % CPU  {latest.memory:6.1f} MiB  "
                f"{latest.files} file descriptors"
            )
        if elapsed >= seconds:
            break
        time.sleep(min(SAMPLE_INTERVAL_S, max(0.0, seconds - elapsed)))
    load.seconds = load.samples[-1].at - load.samples[0].at


def due_within(readings: list[tuple[int, bool]], begin: int, end: int) -> list[bool]:
    """Return the success flag of each poll of a device that was scheduled within a time window.

    Polls start with a varying delay, so one that is scheduled inside the window may start after it.
    Each poll is therefore counted at its scheduled time rather than its start time.

    Args:
        readings: The start time of each poll in nanoseconds, and whether it succeeded.
        begin: The start of the window in nanoseconds, exclusive.
        end: The end of the window, inclusive. It must be a whole number of periods after `begin`.
    """
    if not readings:
        return []
    period = round(1e9 * PERIOD)
    anchor = readings[0][0]
    # Polls never start early, so the one with the least delay is the best estimate of the schedule.
    due = anchor + min(
        (start - anchor + period // 2) % period - period // 2 for start, _ in readings
    )
    found = {due + (start - due + period // 2) // period * period: ok for start, ok in readings}
    return [ok for at, ok in found.items() if begin < at <= end]


def _summarize(load: Load, collector: _Collector, lines: list[dict[str, Any]]) -> None:
    # The window uses span timestamps. It ends a second before the last poll, to exclude shutdown.
    end = max(start for each in collector.readings.values() for start, _ in each) - 1_000_000_000
    begin = end - round(load.seconds) * 1_000_000_000
    within = [ok for each in collector.readings.values() for ok in due_within(each, begin, end)]
    load.expected = load.devices * round(load.seconds / PERIOD)
    load.readings, load.failed = sum(within), within.count(False)
    load.skipped = collector.total("modboss.poll.misses")
    load.values = collector.total("modboss.poll.changes")
    load.received, load.lag = collector.received, collector.lag
    load.exported = lines[-1]["export"]
