# SPDX-License-Identifier: Apache-2.0
"""Soak test of a gateway cluster with fault injection: `python -m benchmarks.gateway.soak`.

Three gateway processes share 12 simulated devices, poll them every 0.5 s, and export to a local
collector. Each gateway is paired with a messenger, a cluster node with the same settings that
sends numbered messages to the other messengers.

By default, a random fault is injected every 20 s and lasts 2 to 6 s: a gateway and its messenger
are killed and restarted, the collector becomes unreachable, or a device fails. One gateway is never
killed, so that its memory can be tracked for the whole test. After shutdown, the logs of all
processes are checked for lost messages, readings, alarms and telemetry. The exit status is 1 if a
threshold is missed, and 3 if one couldn't be checked, as in a run that is too short to tell a
memory leak from the warm-up.
"""

from __future__ import annotations

import argparse
import json
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from benchmarks.gateway.judging import Alarm, Fault, Reading, Run, alarms, messages, values
from benchmarks.gateway.outcome import SoakResult
from benchmarks.gateway.parts import PATIENCE, Collector, Process, leave_nothing_behind
from benchmarks.gateway.report import markdown
from benchmarks.gateway.soak_plant import FAULTS, SCHEMA_FILE, device_names
from benchmarks.gateway.watching import sample
from benchmarks.others import Bystander, Others
from heliograph.apps._free_ports import reserve_ports
from heliograph.catalog import load
from heliograph.catalog._mapping.exported import log_events

__all__ = ["Soak", "main"]

DEVICES = 12
POLL_INTERVAL_S = 0.5
FAULT_INTERVAL_S = 20.0
GATEWAYS = ("g1@127.0.0.1", "g2@127.0.0.1", "g3@127.0.0.1")
# Never killed, so that its memory can be tracked for the whole test.
STABLE_GATEWAY = GATEWAYS[-1]
SAMPLE_INTERVAL_S = 2.0
# Descriptor and task counts are only recorded once this much time has passed since the last fault.
SETTLE_TIME_S = 8.0


class Soak:
    """One soak test.

    Args:
        seconds: Duration, excluding startup and shutdown.
        seed: Seed for the sequence of faults.
        every: Seconds between faults.
        log: Called with a progress message after each fault.
    """

    def __init__(
        self,
        seconds: float,
        *,
        seed: int = 1,
        every: float = FAULT_INTERVAL_S,
        log: Callable[[str], object] = lambda _: None,
    ) -> None:
        self.outcome = SoakResult(seconds, seed, POLL_INTERVAL_S)
        self._fault_interval = every
        self._log = log
        # Seeded, so that the sequence of faults is reproducible.
        self._random = random.Random(seed)
        self._directory = Path()
        self._collector = Collector()
        self._gateways: dict[str, Process] = {}
        self._messengers: dict[str, Process] = {}
        self._plant: Process | None = None
        self._ports: list[int] = []
        self._process_count = 0
        self._began = 0.0
        self._healthy_since = 0.0
        self._bystander = Bystander(POLL_INTERVAL_S / 2)

    def run(self) -> SoakResult:
        """Run the test and return its results.

        Raises:
            RuntimeError: The devices or the cluster failed to start.
        """
        with ExitStack() as stack:
            self._ports = stack.enter_context(reserve_ports(2 * len(GATEWAYS)))
            name = stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-soak-"))
            self._directory = Path(name)
            stack.callback(self._collector.leave)
            stack.callback(self._kill_all)
            others = Others()
            self._start()
            began = time.monotonic()
            with self._bystander:
                try:
                    self._inject_faults()
                except RuntimeError as error:  # still report the results so far
                    after = time.monotonic() - began
                    self.outcome.crashes.append(f"aborted after {after:.0f} s: {error}")
            ended = time.monotonic()
            self._stop()
            self.outcome.others = others.share()
            self._analyze(began, ended)
        return self.outcome

    # -- Processes --------------------------------------------------------------------------------

    def _start(self) -> None:
        self._plant = self._spawn(
            "plant", "-m", "benchmarks.gateway.soak_plant", *self._plant_arguments
        )
        plant = self._plant
        self._wait_until(lambda: bool(plant.lines), "the devices to start")
        devices = {
            name: {
                # An unresponsive device times out, but the 0.8 s of the `slow` fault doesn't.
                "address": f"{url}?timeout=1",
                "schema": SCHEMA_FILE,
                "groups": {"default": {"every": POLL_INTERVAL_S}},
                "tags": {"plant.hall": "north"},
            }
            for name, url in plant.lines[0].items()
        }
        for name in GATEWAYS:
            self._config_path(name).write_text(
                json.dumps(self._build_config(name, devices)), encoding="utf-8"
            )
            self._start_pair(name)
        self._wait_until(self._devices_assigned, "the devices to be assigned")
        self._healthy_since = time.monotonic()
        for gateway in self._gateways.values():
            gateway.run.met = self._healthy_since

    @property
    def _plant_arguments(self) -> tuple[str, str]:
        return str(self._directory), str(DEVICES)

    def _config_path(self, name: str) -> Path:
        return self._directory / f"{name.partition('@')[0]}.yaml"

    def _build_config(self, name: str, devices: Mapping[str, Any]) -> dict[str, Any]:
        addresses = {each: f"127.0.0.1:{self._ports[n]}" for n, each in enumerate(GATEWAYS)}
        return {
            "devices": devices,
            "cluster": {
                "name": name,
                "listen": addresses[name],
                "seeds": addresses,
                "state": f"{name}.state",
            },
            "otlp": {
                "endpoint": f"http://{self._collector.address}",
                "metric_interval": 5,
            },
            # Don't resend delivered data, because duplicates would mask losses in the counts.
            "disk_buffer": {"resend_window": 0},
            "handlers": [
                {
                    "id": "event_recorder",
                    "events": "**",
                    "handler": "benchmarks.gateway.event_recorder:record",
                    "config": {"folder": str(self._directory)},
                    "on_failure": "keep",
                }
            ],
        }

    def _spawn(self, name: str, *arguments: str) -> Process:
        self._process_count += 1
        run = Run(name, f"{self._process_count:04}", time.monotonic())
        log = self._directory / f"{run.run}.log"
        environment = {"OTEL_RESOURCE_ATTRIBUTES": f"soak.run={run.run}"}
        return Process(run, list(arguments), log, environment)

    def _start_pair(self, name: str) -> None:
        """Start a gateway and its messenger."""
        path = str(self._config_path(name))
        self._gateways[name] = self._spawn(name, "-m", "heliograph", "gateway", path, "--json")
        seeds = {
            f"c{each}": f"127.0.0.1:{self._ports[len(GATEWAYS) + n]}"
            for n, each in enumerate(GATEWAYS)
        }
        messenger = f"c{name}"
        file = self._directory / f"{self._process_count + 1:04}.messages"
        self._messengers[name] = self._spawn(
            messenger,
            *("-m", "benchmarks.gateway.messenger", str(file)),
            *(messenger, seeds[messenger], json.dumps(seeds)),
        )
        self.outcome.runs += [self._gateways[name].run, self._messengers[name].run]

    def _devices_assigned(self) -> bool:
        """Return whether every gateway sees the full cluster and all devices are assigned."""
        latest = []
        for process in self._gateways.values():
            shares = [each for each in process.lines if each.get("event") == "gateway.share"]
            if not shares:
                return False
            latest.append(shares[-1]["measurements"])
        return (
            all(each["gateways_living"] == len(GATEWAYS) for each in latest)
            and sum(each["devices_polled"] for each in latest) == DEVICES
        )

    def _wait_until(self, condition: Callable[[], bool], what: str) -> None:
        until = time.monotonic() + PATIENCE
        while not condition():
            self._sample_processes()
            if time.monotonic() > until:
                raise RuntimeError(f"timed out waiting for {what}: {self._last_log_lines()}")
            time.sleep(0.1)

    def _last_log_lines(self) -> list[str]:
        logs = sorted(self._directory.glob("*.log"))
        lines = [each.read_text(errors="replace").splitlines()[-1:] for each in logs]
        return [line for tail in lines for line in tail]

    def _kill_all(self) -> None:
        for process in self._processes():
            if process.popen.poll() is None:
                process.popen.kill()
                process.join()

    def _processes(self) -> Iterator[Process]:
        yield from self._gateways.values()
        yield from self._messengers.values()
        if self._plant is not None:
            yield self._plant

    # -- Faults -----------------------------------------------------------------------------------

    def _inject_faults(self) -> None:
        self._began = time.monotonic()
        due = self._began + self._fault_interval / 2
        end = self._began + self.outcome.seconds
        while (now := time.monotonic()) < end:
            # Only inject a fault if a full interval remains for the cluster to recover.
            if now >= due and now + self._fault_interval <= end:
                fault = self._inject_fault()
                self.outcome.faults.append(fault)
                self._log(f"{fault.began - self._began:6.0f} s  {fault.text}")
                self._healthy_since = time.monotonic()
                due = max(due + self._fault_interval, time.monotonic() + 1.0)
            self._sample_for(0.5)

    def _sample_for(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self._sample_processes()
            time.sleep(0.1)

    def _inject_fault(self) -> Fault:
        began = time.monotonic()
        rng = self._random
        kind = rng.choice(("kill", "outage", "device"))
        seconds = rng.uniform(2.0, 6.0)
        if kind == "kill":
            target = rng.choice([name for name in GATEWAYS if name != STABLE_GATEWAY])
            self._gateways[target].kill()
            self._messengers[target].kill()
            self._sample_for(seconds)
            self._start_pair(target)
            self._wait_until(self._devices_assigned, f"{target} to rejoin")
            self._gateways[target].run.met = time.monotonic()
            text = f"{target} killed and restarted after {seconds:.1f} s"
        elif kind == "outage":
            target = "collector"
            self._collector.leave()
            self._sample_for(seconds)
            self._collector.come_back()
            text = f"collector unreachable for {seconds:.1f} s"
        else:
            target = f"device-{rng.randrange(DEVICES):02}"
            what = rng.choice(sorted(FAULTS))
            assert self._plant is not None
            command = {"device": target, "fault": what, "seconds": seconds}
            self._plant.say(json.dumps(command))
            self._sample_for(seconds)
            text = f"{target} had the fault '{what}' for {seconds:.1f} s"
        return Fault(kind, target, began, time.monotonic(), text)

    # -- Sampling ---------------------------------------------------------------------------------

    def _sample_processes(self) -> None:
        outcome = self.outcome
        for process in self._processes():
            name = process.run.name
            samples = outcome.samples.setdefault(process.run.run, [])
            if samples and time.monotonic() - samples[-1].at < SAMPLE_INTERVAL_S:
                continue
            if process.popen.poll() is not None:
                if process.run.killed is None and not process.run.crashed:
                    process.run.crashed = True
                    outcome.crashes.append(f"{name} exited unexpectedly")
                continue
            found = sample(process.popen.pid)
            if found is None:
                continue
            samples.append(found)
            settled = (
                self._began and found.at - max(self._healthy_since, self._began) >= SETTLE_TIME_S
            )
            if name == STABLE_GATEWAY and settled:
                tasks = self._read_snapshot(process.run.run).get("tasks", 0)
                outcome.idle_samples.append((found.at, found.files, tasks))

    def _read_snapshot(self, run: str) -> dict[str, Any]:
        try:
            found: dict[str, Any] = json.loads((self._directory / f"{run}.counts").read_text())
        except FileNotFoundError:
            return {}
        return found

    # -- Shutdown and analysis --------------------------------------------------------------------

    def _stop(self) -> None:
        for messenger in self._messengers.values():
            messenger.say("")  # any line stops the sending
        self._sample_for(3.0)
        for gateway in self._gateways.values():
            gateway.popen.send_signal(signal.SIGTERM)
        for process in self._processes():
            if process.run.name not in GATEWAYS:
                assert process.popen.stdin is not None
                process.popen.stdin.close()
            if (code := process.join()) and not process.run.crashed:
                self.outcome.crashes.append(f"{process.run.name} exited with status {code}")
        self.outcome.dropped = sum(
            sum(each["dropped"].values())
            for gateway in self._gateways.values()
            for line in gateway.lines[-1:]
            for each in line.get("export", {}).values()
        )

    def _analyze(self, began: float, ended: float) -> None:
        outcome = self.outcome
        self._compare_telemetry()
        for log in sorted(self._directory.glob("*.log")):
            text = log.read_text(encoding="utf-8", errors="replace")
            if "Traceback" in text:
                outcome.crashes.append(f"{log.stem}: {text.splitlines()[-1]}")
        sent, received = [], []
        names = {run.run: run.name for run in outcome.runs}
        for path in sorted(self._directory.glob("*.messages")):
            for at, kind, *rest in _read_json_lines(path):
                if kind == "sent":
                    sent.append((at, path.stem, rest[0], rest[1]))
                else:
                    received.append((path.stem, names[path.stem], rest[1], rest[2]))
        outcome.messages = messages(outcome.runs, sent, received)
        readings, seen = [], []
        for path in sorted(self._directory.glob("*.lines")):
            for at, kind, *rest in _read_json_lines(path):
                if kind == "cycle":
                    device, ok, since_due = rest
                    readings.append(Reading(at - since_due, at, device, path.stem, ok))
                else:
                    gateway, told_by, key, state = rest
                    seen.append(Alarm(at, gateway, told_by, tuple(key), state == "raised"))
        gateways = [run for run in outcome.runs if run.name in GATEWAYS]
        devices = device_names(DEVICES)
        outcome.values = values(
            readings, devices, gateways, outcome.faults, POLL_INTERVAL_S, began, ended
        )
        outcome.stalled = sum(
            gap.missing
            for gap in outcome.values.unexplained
            if self._bystander.stalled(gap.began, gap.ended)
        )
        outcome.longest_stall = self._bystander.longest
        outcome.alarms = alarms(seen, gateways, ended)

    def _compare_telemetry(self) -> None:
        """Compare the spans and log events of each run with those the collector received."""
        outcome = self.outcome
        catalog = load("gateway", "heliograph", "modboss", "partisan")
        logged = {event.name for each in catalog.documents for event in log_events(each)}
        for run in outcome.runs:
            if run.name not in GATEWAYS:
                continue
            counts = Counter(self._read_snapshot(run.run).get("events", {}))
            outcome.events += counts
            expected: dict[str, Counter[str]] = {"spans": Counter(), "log events": Counter()}
            for name, span in catalog.spans.items():
                ends = counts[span.stop.name] + counts[span.exception.name]
                expected["spans"][span.span_name or name] += ends
            for name in logged:
                expected["log events"][name] += counts[name]
            arrived = {
                "spans": self._collector.spans.get(run.run, Counter()),
                "log events": self._collector.logs.get(run.run, Counter()),
            }
            for kind, each in expected.items():
                missing = each - arrived[kind]
                if run.killed is None:
                    outcome.emitted[kind] += each.total()
                    outcome.delivered[kind] += each.total() - missing.total()
                    outcome.undelivered += missing
                else:
                    outcome.lost_to_kill[kind] += missing.total()


def _read_json_lines(path: Path) -> Iterator[list[Any]]:
    with path.open(encoding="utf-8") as lines:
        for line in lines:
            yield json.loads(line)


def main(arguments: list[str] | None = None) -> int:
    """Run the soak test, print the report and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.gateway.soak", description=__doc__)
    parser.add_argument(
        "--minutes", type=float, default=50.0, help="duration (default: %(default)s)"
    )
    parser.add_argument("--seed", type=int, default=1, help="random seed (default: %(default)s)")
    parser.add_argument(
        "--every", type=float, default=FAULT_INTERVAL_S, help="seconds between faults"
    )
    parser.add_argument("--report", type=Path, help="also write the report to this file")
    options = parser.parse_args(arguments)
    soak = Soak(
        60 * options.minutes,
        seed=options.seed,
        every=options.every,
        log=lambda text: print(text, file=sys.stderr, flush=True),
    )
    leave_nothing_behind()
    outcome = soak.run()
    text, status = markdown(outcome, STABLE_GATEWAY)
    print(text, end="")
    if options.report is not None:
        options.report.write_text(text, encoding="utf-8")
    return status


if __name__ == "__main__":
    raise SystemExit(main())
