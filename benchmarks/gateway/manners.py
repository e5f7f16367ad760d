# SPDX-License-Identifier: Apache-2.0
"""Verify the values that a gateway exports while its devices misbehave.

`python -m benchmarks.gateway.manners --minutes 15` runs one gateway against 20 simulated devices
with quirks of real hardware, such as late responses, closed connections and missing registers.
Every three seconds, a random device either drops its connections or stops responding for eight
seconds. Each checked register counts seconds within a distinct range, so a value identifies the
register it came from and the time it was read. The exit status is 1 if a value is incorrect or
stale, or if it is missing and the gateway reported no reason.
"""

from __future__ import annotations

import argparse
import itertools
import json
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from benchmarks.gateway.parts import PATIENCE, ROOT, leave_nothing_behind
from heliograph.apps.collect import Batch, Receiver
from heliograph.modboss import Schema
from heliograph.modboss.virtual import (
    Close,
    Delay,
    Early,
    Refuse,
    Silence,
    VirtualDevice,
    VirtualServer,
    WrongTransaction,
)

__all__ = ["RANGE_START", "Verification", "age", "main", "run", "verify"]

DEVICES: Final = 20
RANGE_START: Final = {"temperature": 1000, "pressure": 3000, "power": 5000}
"""The start of each register's range. Values increase by one per second and wrap after 1,000."""
_RANGE_SIZE: Final = 1000
DEVICE_SCHEMA: Final = """\
input_registers:
  temperature: {address: 0, codec: int16, missing: 0x8000}
  pressure: {address: 1, codec: uint16}
  state: {address: 2, codec: uint16}
  power: {address: 3, codec: uint16}
"""
# The gateway's schema defines fewer states than the device reports.
GATEWAY_SCHEMA: Final = DEVICE_SCHEMA.replace(
    "codec: uint16}\n  power", "enum: {0: off, 1: on}}\n  power"
)
EXPORT_INTERVAL_S: Final = 1.0


def _remove_register(device: VirtualDevice) -> None:
    device.remove("input_register", [1])


def _make_sensor_intermittent(device: VirtualDevice) -> None:
    # Count reads instead of time, so that the sensor works at first. The gateway treats a value
    # that it has never seen as one that the device doesn't have.
    reads = itertools.count()
    device["temperature"] = lambda _: (
        None if next(reads) % 80 > 60 else _current_value("temperature")
    )


def _report_undefined_state(device: VirtualDevice) -> None:
    device["state"] = lambda _: 9 if time.time() % 20 > 10 else 1


QUIRKS: Final[Mapping[str, tuple[Callable[[VirtualDevice], object], dict[str, Any]]]] = {
    "follows the specification": (lambda _: None, {}),
    "responds late": (lambda it: it.inject(Delay(0.8), calls=range(5, 10**9, 7)), {"timeout": 0.5}),
    "closes after each response": (lambda it: it.inject(Close(answered=True)), {}),
    "needs a second after connecting": (lambda it: it.inject(Early(1.0)), {"connect_delay": 1.2}),
    "lacks a register": (_remove_register, {}),
    "has an intermittent sensor": (_make_sensor_intermittent, {}),
    "reports undefined states": (_report_undefined_state, {}),
    "responds with transaction ID 0": (lambda it: it.inject(WrongTransaction(number=0)), {}),
    "is often busy": (lambda it: it.inject(Refuse(6), calls=range(3, 10**9, 5)), {}),
    "is disconnected between polls": (lambda _: None, {"close_after": 0}),
}


def _current_value(name: str) -> int:
    return RANGE_START[name] + int(time.time()) % _RANGE_SIZE


def age(name: str, value: float, at: float) -> int | None:
    """Return the age in seconds of a value at time `at`, or None if it is out of range."""
    second = value - RANGE_START[name]
    return int(int(at) - second) % _RANGE_SIZE if 0 <= second < _RANGE_SIZE else None


@dataclass(slots=True)
class Verification:
    """The result of verifying the exported values.

    Attributes:
        correct: Number of values that the device held recently enough.
        oldest: Maximum age of a correct value, in seconds.
        incorrect: Descriptions of the values that were stale or out of range.
        missing: Number of values missing from an export, by device and reported reason.
        unexplained: Descriptions of the missing values for which the gateway reported no reason.
    """

    correct: int = 0
    oldest: int = 0
    incorrect: list[str] = field(default_factory=list)
    missing: Counter[str] = field(default_factory=Counter)
    unexplained: list[str] = field(default_factory=list)


Export = tuple[float, dict[tuple[str, str], float]]
"""The time of an export, and its values by device and mapping."""
Gap = tuple[float, float, str]
"""The start and end of an interval in which values were missing, and the reason."""


def verify(
    exports: list[Export],
    devices: list[str],
    gaps: Mapping[tuple[str, str | None], list[Gap]],
    max_age: float,
) -> Verification:
    """Check exported values against the devices, and missing values against the reported gaps.

    Args:
        exports: The received exports.
        devices: The device names. Every device is expected to have all registers.
        gaps: The reported gaps by device and mapping. A mapping of None means the whole device.
        max_age: Maximum age of a value in seconds. It is also the tolerance at both ends of a gap.
    """
    found = Verification()
    for at, values in exports:
        for (device, name), value in values.items():
            old = age(name, value, at)
            if old is None or old > max_age:
                found.incorrect.append(f"{device}: {name} was {value:g}, {old} s old")
            else:
                found.correct += 1
                found.oldest = max(found.oldest, old)
        for device in devices:
            for name in RANGE_START:
                if (device, name) in values:
                    continue
                known = [*gaps.get((device, name), ()), *gaps.get((device, None), ())]
                why = [each for begin, end, each in known if begin - max_age <= at <= end + max_age]
                if why:
                    found.missing[f"{device}: {why[0]}"] += 1
                else:
                    found.unexplained.append(f"{device}: {name} at {at:.1f}")
    return found


def gaps_of(lines: Iterator[dict[str, Any]]) -> dict[tuple[str, str | None], list[Gap]]:
    """Return the intervals in which values were missing, according to the gateway's events."""
    found: dict[tuple[str, str | None], list[Gap]] = defaultdict(list)
    open_gaps: dict[tuple[str, str | None], tuple[float, str]] = {}
    for line in lines:
        event, metadata = str(line.get("event")), line.get("metadata", {})
        key = (metadata.get("device", ""), metadata.get("mapping"))
        if event in {"gateway.device.failing", "gateway.value.missing"}:
            reason = metadata.get("reason") or metadata["failure"]["message"]
            open_gaps[key] = line["time"], str(reason)
        elif event in {"gateway.device.recovered", "gateway.value.returned"}:
            begin, reason = open_gaps.pop(key)
            found[key].append((begin, line["time"], reason))
    for key, (begin, reason) in open_gaps.items():
        found[key].append((begin, float("inf"), reason))
    return found


def run(
    seconds: float, *, seed: int = 1, max_age: float = 15.0, report: Callable[[str], object] = print
) -> Verification:
    """Run the test for `seconds`, starting at the first export that includes every device."""
    rng = random.Random(seed)
    exports: list[Export] = []
    latest: dict[tuple[str, str], tuple[float, float]] = {}
    arrived = threading.Condition()

    def on_batch(batch: Batch) -> None:
        points = [p for m in batch.metrics if m.name == "gateway.device.value" for p in m.points]
        if not points:
            return
        at = max(point.time for point in points) / 1e9
        with arrived:
            for point in sorted(points, key=lambda point: point.time):
                name = str(point.attributes["gateway.device.mapping"])
                if name in RANGE_START:
                    device = str(point.attributes["gateway.device.name"])
                    latest[device, name] = point.time / 1e9, float(point.value)
            # Every checked register changes each second, so one without a recent point is missing.
            present = {key: value for key, (when, value) in latest.items() if at - when < max_age}
            exports.append((at, present))
            arrived.notify_all()

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-")))
        (folder / "plant.yaml").write_text(DEVICE_SCHEMA, encoding="utf-8")
        (folder / "file.yaml").write_text(GATEWAY_SCHEMA, encoding="utf-8")
        schema = Schema.from_file(folder / "plant.yaml")
        plant, document = {}, {}
        for number in range(DEVICES):
            quirk, (apply_quirk, options) = [*QUIRKS.items()][number % len(QUIRKS)]
            values = {name: lambda _, name=name: _current_value(name) for name in RANGE_START}
            device = VirtualDevice(schema, {**values, "state": 1})
            apply_quirk(device)
            name = f"{number + 1:02} {quirk}".replace(" ", "-")
            server = plant[name] = stack.enter_context(VirtualServer(device))
            group = {"every": 0.5}
            # The timeout bounds a value's age, because an unresponsive device gets three attempts.
            document[name] = {"address": server.url, "schema": "file.yaml", "timeout": 1.0}
            document[name] |= {"groups": {"g": group}, **options}
        receiver = stack.enter_context(Receiver(on_batch))
        otlp = {"endpoint": f"http://{receiver.http}", "metric_interval": EXPORT_INTERVAL_S}
        file = folder / "gateway.yaml"
        file.write_text(json.dumps({"devices": document, "otlp": otlp}), encoding="utf-8")
        log = folder / "log"
        with log.open("wb") as output:
            command = [sys.executable, "-m", "heliograph", "gateway", str(file), "--json"]
            gateway = subprocess.Popen(command, stdout=output, stderr=output, cwd=ROOT)
        stack.callback(gateway.kill)
        with arrived:
            complete = lambda: exports and {key[0] for key in exports[-1][1]} == plant.keys()  # noqa: E731
            if not arrived.wait_for(complete, PATIENCE):
                raise RuntimeError(f"timed out waiting for all devices: {log.read_text()[-2000:]}")
            del exports[:-1]
        until = time.monotonic() + seconds
        while (rest := until - time.monotonic()) > 0:
            time.sleep(min(rest, 3.0))
            victim = rng.choice([*plant])
            if rng.random() < 0.2:
                with plant[victim].inject(Silence()):
                    report(f"{victim} stops responding for 8 s")
                    time.sleep(min(8.0, max(0.0, until - time.monotonic())))
            else:
                plant[victim].drop_connections()
        gateway.send_signal(signal.SIGTERM)
        gateway.wait(PATIENCE)
        lines = (json.loads(each) for each in log.read_text().splitlines() if each[:1] == "{")
        # Skip the last export, which is sent at shutdown after the devices have been released.
        return verify(exports[:-1], [*plant], gaps_of(lines), max_age)


def main(arguments: list[str] | None = None) -> int:
    """Run the test, print the results and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.gateway.manners", description=__doc__
    )
    parser.add_argument("--minutes", type=float, default=15.0, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=1, help="default: %(default)s")
    parser.add_argument(
        "--patience",
        type=float,
        default=15.0,
        help="maximum value age in seconds; default: %(default)s",
    )
    options = parser.parse_args(arguments)
    leave_nothing_behind()
    found = run(60 * options.minutes, seed=options.seed, max_age=options.patience)
    print(
        f"{found.correct} correct values (maximum age {found.oldest} s), "
        f"{len(found.incorrect)} incorrect"
    )
    for text in found.incorrect[:50]:
        print(f"  INCORRECT {text}")
    print(f"{found.missing.total()} values missing with a reason, {len(found.unexplained)} without")
    for text, count in sorted(found.missing.items()):
        print(f"  {count:7} {text[:180]}")
    for text in found.unexplained[:50]:
        print(f"  UNEXPLAINED {text}")
    return 1 if found.incorrect or found.unexplained else 0


if __name__ == "__main__":
    raise SystemExit(main())
