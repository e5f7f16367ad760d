# SPDX-License-Identifier: Apache-2.0
"""Run the demo scenario: start the processes, inject a fault, fail over, fail back and stop."""

from __future__ import annotations

import asyncio
import json
import math
import os
import queue
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, Final

from heliograph.apps._demo import event_counts
from heliograph.apps._demo.checks import checks
from heliograph.apps._demo.observations import POLL_INTERVAL_S, short_name
from heliograph.apps._demo.scene import Scene
from heliograph.apps._demo.simulated_devices import DEVICES, FILE
from heliograph.apps._free_ports import reserve_ports
from heliograph.apps.collect import BusyError, Receiver
from heliograph.web._page.generated_token import load_token
lazy from heliograph.apps.collect import Batch
lazy from heliograph.catalog import load

NAMES: Final = tuple(f"g{number}@127.0.0.1" for number in (1, 2, 3))

# When each step starts, as a fraction of the total duration. On a busy machine, a step waits for
# the previous one and the demo takes longer.
_FAULT_AT: Final = 0.3
_KILL_AT: Final = 0.42
_RESTART_AT: Final = 0.62
_STOP_AT: Final = 0.88
_MIN_OUTAGE_FRACTION: Final = 0.1
# With `-m`, Python would warn that the package has already imported the module.
_SIMULATOR_SCRIPT: Final = "from heliograph.apps._demo.simulated_devices import main; main()"
_CONDITION_INTERVAL_S: Final = 0.1
_FRAME_INTERVAL_S: Final = 0.25
_STEP_TIMEOUT_S: Final = 90.0
_MAX_QUEUED_BATCHES: Final = 1000
_METRIC_INTERVAL_S: Final = 1.0
_EXPORT_DELAY_S: Final = 0.3
# The user's export settings must not affect the demo, nor the demo their application's metrics.
_IGNORED_ENV_PREFIXES: Final = ("OTEL_", "HELIOGRAPH_MULTIPROCESS_DIR")


class Demo:
    """Runs three gateways and their simulated devices through the demo scenario.

    Args:
        seconds: The target duration. The demo takes longer on a busy machine.
        endpoint: The URL of a collector to use instead of the built-in one.
        say: Called with a description of each step.
        show: Called with the demo four times per second, to refresh the display.
        with_page: Whether the first gateway serves its web page on 127.0.0.1 at `page_port`,
            with the token `page_token`.

    Attributes:
        scene: The observations so far.
        stage: The description of the current step.
        elapsed: Seconds since the start.
        endpoint: The collector's URL.
        page: The URL of the web page, or an empty string if there is none.
        counts: How often each event was emitted by all gateways. Set when the demo finishes.
    """

    scene: Scene
    stage: str
    endpoint: str
    page: str

    def __init__(
        self,
        seconds: float = 60.0,
        *,
        endpoint: str | None = None,
        say: Callable[[str], object] = lambda _: None,
        show: Callable[[Demo], object] = lambda _: None,
        with_page: bool = False,
    ) -> None:
        self.seconds = seconds
        self.endpoint = endpoint or ""
        self.page = ""
        self.page_port: int = 0
        self.page_token: str = ""
        self.scene = Scene(NAMES, DEVICES, receives_telemetry=not endpoint)
        self.stage = ""
        self.counts: Counter[str] = Counter()
        self._say = say
        self._show = show
        self._with_page = with_page
        self._started = time.monotonic()
        self._directory = Path()
        self._ports: list[int] = []
        self._batches: queue.Queue[Batch] = queue.Queue(_MAX_QUEUED_BATCHES)
        self._receiver: Receiver | None = None
        self._simulator: asyncio.subprocess.Process | None = None
        self._gateways: dict[str, asyncio.subprocess.Process] = {}
        self._readers: dict[str, asyncio.Task[None]] = {}
        self._starts = 0
        self._stopping = False
        self._failure = ""

    @property
    def elapsed(self) -> float:
        """Seconds since the start."""
        return time.monotonic() - self._started

    async def run(self) -> bool:
        """Run the demo and return whether all checks passed.

        Raises:
            OSError: A process can't be started, or a port can't be bound.
            RuntimeError: A process exited early. The message includes its last log line.
        """
        async with AsyncExitStack() as stack:
            self._directory = Path(
                stack.enter_context(tempfile.TemporaryDirectory(prefix="heliograph-demo-"))
            )
            *self._ports, self.page_port = stack.enter_context(reserve_ports(len(NAMES) + 1))
            stack.push_async_callback(self._kill_all)
            if not self.endpoint:
                self._receiver = stack.enter_context(Receiver(self._enqueue, waits=False))
                self.endpoint = f"http://{self._receiver.http}"
            tasks = [
                asyncio.create_task(self._refresh_loop()),  # only finishes if a callback raises
                asyncio.create_task(self._run_scenario()),
            ]
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
                self._finish()  # report the results even if the demo was interrupted
        return all(check.passed is not False for check in checks(self.scene))

    # -- Scenario ---------------------------------------------------------------------------------

    async def _run_scenario(self) -> None:
        scene = self.scene
        self._announce("Starting six simulated Modbus devices")
        urls = await self._start_simulator()
        for name, path in self._write_configs(urls).items():
            self._announce(f"Starting gateway {short_name(name)}")
            await self._start(name, path)
        if await self._wait_for(lambda: scene.shared, "the gateways to share the devices"):
            self._announce("The gateways have formed a cluster and divided the devices")

        await self._sleep_until(_FAULT_AT)
        busy = DEVICES[1]
        self._announce(f"The {busy} rejects one request, and its gateway retries")
        await self._send_command({"fault": busy})
        if scene.receives_telemetry:
            await self._wait_for(lambda: scene.retry is not None, "the trace of the second attempt")

        await self._sleep_until(_KILL_AT)
        # Only the first device raises alarms. Kill the gateway that polls it.
        await self._wait_for(lambda: all(scene.alarms.values()), "the first alarm")
        holders = scene.holders(DEVICES[0])
        if len(holders) != 1:
            raise RuntimeError(f"the {DEVICES[0]} is polled by {len(holders)} gateways, not by one")
        [victim] = holders
        self._announce(f"Gateway {short_name(victim)} is killed")
        scene.killed(victim)
        self._gateways[victim].kill()
        await self._gateways[victim].wait()
        failover = scene.failover
        assert failover is not None, "it was just killed"
        if await self._wait_for(lambda: failover.over, "the others to take over"):
            failover_text = f"The others read its devices after {failover.took:.2f} s."
            self._announce(f"{short_name(victim)} was killed. {failover_text}")

        # Leave the failover on screen for a while, even if the demo is behind schedule.
        await self._sleep_until(_RESTART_AT, min_fraction=_MIN_OUTAGE_FRACTION)
        self._announce(f"Gateway {short_name(victim)} starts again")
        scene.returning()
        await self._start(victim, self._path(victim))
        if await self._wait_for(lambda: failover.ended, "its devices to come back"):
            self._announce(f"Gateway {short_name(victim)} has its devices back")

        await self._sleep_until(_STOP_AT)
        if scene.receives_telemetry:
            await self._wait_for(self._telemetry_complete, "the last of the telemetry")
        self._announce("Stopping all gateways")
        await self._stop()

    def _telemetry_complete(self) -> bool:
        return all(
            check.passed
            for check in checks(self.scene)
            if check.topic in {"values", "retry", "signals"}
        )

    async def _sleep_until(self, fraction: float, *, min_fraction: float = 0.0) -> None:
        await asyncio.sleep(
            max(min_fraction * self.seconds, fraction * self.seconds - self.elapsed)
        )

    async def _wait_for(self, condition: Callable[[], bool], description: str) -> bool:
        """Wait for a condition, with a timeout, and return whether it became true."""
        deadline = time.monotonic() + _STEP_TIMEOUT_S
        while not condition() and time.monotonic() < deadline:
            if self._failure:
                raise RuntimeError(self._failure)
            await asyncio.sleep(_CONDITION_INTERVAL_S)
        if not condition():
            self._announce(
                f"Timed out after {_STEP_TIMEOUT_S:g} s waiting for {description}; continuing"
            )
            return False
        return True

    def _announce(self, text: str) -> None:
        self.stage = text
        self._say(text)

    # -- Processes --------------------------------------------------------------------------------

    async def _start_simulator(self) -> dict[str, str]:
        self._simulator = await self._spawn("plant", "-c", _SIMULATOR_SCRIPT, str(self._directory))
        assert self._simulator.stdout is not None
        line = await self._simulator.stdout.readline()
        if not line:
            raise RuntimeError(f"the plant did not start: {self._last_log_line('plant')}")
        urls: dict[str, str] = json.loads(line)
        return urls

    async def _send_command(self, command: dict[str, str]) -> None:
        assert self._simulator is not None
        assert self._simulator.stdin is not None
        self._simulator.stdin.write(json.dumps(command).encode() + b"\n")
        await self._simulator.stdin.drain()

    def _path(self, name: str) -> Path:
        return self._directory / f"{short_name(name)}.yaml"

    def _write_configs(self, urls: dict[str, str]) -> dict[str, Path]:
        addresses = {
            name: f"127.0.0.1:{port}" for name, port in zip(NAMES, self._ports, strict=True)
        }
        devices = {
            name: {
                "address": url,
                "schema": FILE,
                "groups": {"default": {"every": POLL_INTERVAL_S}},
            }
            for name, url in urls.items()
        }
        for name in NAMES:
            handlers = self._path(name).with_suffix(".handlers.yaml")
            document: dict[str, Any] = {
                "devices": devices,
                "cluster": {"name": name, "listen": addresses[name], "seeds": addresses},
                "otlp": {
                    "endpoint": self.endpoint,
                    "metric_interval": _METRIC_INTERVAL_S,
                    "delay": _EXPORT_DELAY_S,
                },
                # By default, the journal is in shared memory, where a killed gateway leaves it.
                "disk_buffer": {"journal": "."},
                "handlers": handlers.name,
            }
            if self._with_page and name == NAMES[0]:
                document["page"] = f"127.0.0.1:{self.page_port}"
                file = self._path(name).with_suffix(".page")  # where the gateway looks for it
                self.page_token = load_token(str(file), file).value
            # JSON is valid YAML.
            self._path(name).write_text(json.dumps(document, indent=2), encoding="utf-8")
            self._write_handlers(handlers)
        return {name: self._path(name) for name in NAMES}

    def _write_handlers(self, file: Path) -> None:
        # A restarted gateway counts from zero, so each start gets its own file.
        self._starts += 1
        entry = {
            "id": "tally",
            "events": "**",
            "handler": "heliograph.apps._demo.event_counts:count",
            "config": {"file": str(self._directory / f"tally-{self._starts}.json")},
        }
        file.write_text(json.dumps({"handlers": [entry]}, indent=2), encoding="utf-8")

    async def _start(self, name: str, path: Path) -> None:
        if name in self._gateways:
            self._write_handlers(path.with_suffix(".handlers.yaml"))
        process = await self._spawn(name, "-m", "heliograph", "gateway", str(path), "--json")
        self._gateways[name] = process
        self._readers[name] = asyncio.create_task(self._read(name, process))

    async def _spawn(self, name: str, *arguments: str) -> asyncio.subprocess.Process:
        environment = {
            key: text
            for key, text in os.environ.items()
            if not key.startswith(_IGNORED_ENV_PREFIXES)
        }
        with self._log_path(name).open("ab") as log:
            return await asyncio.create_subprocess_exec(
                sys.executable,
                "-P",  # files in the working directory must not shadow modules
                *arguments,
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                env={**environment, "PYTHONUTF8": "1"},
                # A separate process group, so that Ctrl-C only reaches this process.
                process_group=0,
            )

    def _log_path(self, name: str) -> Path:
        return self._directory / f"{short_name(name)}.log"

    def _last_log_line(self, name: str) -> str:
        lines = self._log_path(name).read_text(encoding="utf-8", errors="replace").splitlines()
        return lines[-1] if lines else "no output"

    async def _read(self, name: str, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        async for line in process.stdout:
            with suppress(ValueError):  # a killed gateway may leave a truncated line
                self.scene.handle_log_line(name, json.loads(line))
        code = await process.wait()
        gateway = self.scene.gateways[name]
        if gateway.state != "killed":
            gateway.code = code
            if not self._stopping:
                self._failure = (
                    f"gateway {name} exited with code {code}: {self._last_log_line(name)}"
                )
            elif code:
                self._announce(
                    f"Gateway {name} exited with code {code}: {self._last_log_line(name)}"
                )

    async def _stop(self) -> None:
        self._stopping = True
        for process in self._gateways.values():
            with suppress(ProcessLookupError):
                process.send_signal(signal.SIGTERM)
        with suppress(TimeoutError):
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                await asyncio.gather(*self._readers.values())
        assert self._simulator is not None
        assert self._simulator.stdin is not None
        self._simulator.stdin.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                await self._simulator.wait()

    async def _kill_all(self) -> None:
        processes = [*self._gateways.values(), *([self._simulator] if self._simulator else [])]
        for process in processes:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
        for task in self._readers.values():
            task.cancel()
        await asyncio.gather(*self._readers.values(), return_exceptions=True)

    # -- Observations -----------------------------------------------------------------------------

    def _enqueue(self, batch: Batch) -> None:
        try:
            self._batches.put_nowait(batch)
        except queue.Full:
            raise BusyError from None

    def _drain(self) -> None:
        while not self._batches.empty():
            batch = self._batches.get_nowait()
            self.scene.take(batch, time.monotonic())

    async def _refresh_loop(self) -> None:
        while True:
            self._drain()
            self.scene.due(time.monotonic())
            self._show(self)
            await asyncio.sleep(_FRAME_INTERVAL_S)

    def _finish(self) -> None:
        if self._receiver is not None:
            self._receiver.close()
            self.scene.refusals = [*self._receiver.intake.refusals]
        self._drain()
        self.scene.rest()
        self.counts = self.count_events()
        self._show(self)

    def count_events(self) -> Counter[str]:
        """Return how often each event has been emitted so far, summed over all gateways."""
        counts: Counter[str] = Counter()
        for number in range(1, self._starts + 1):
            counts += event_counts.read(self._directory / f"tally-{number}.json")
        return counts

    def entries(self) -> dict[str, dict[str, int]]:
        """Return the event counts of all gateways, grouped by catalog."""
        catalog = load("gateway", "heliograph", "modboss", "partisan")
        by_catalog: dict[str, dict[str, int]] = {
            document.name: {} for document in catalog.documents
        }
        for name in catalog.select("**"):
            by_catalog[catalog.events[name].catalog][name] = self.counts[name]
        return by_catalog

    def document(self) -> dict[str, Any]:
        """Return the results as plain data."""
        scene = self.scene
        failover = scene.failover
        results = checks(scene)
        entries = self.entries()
        return {
            "passed": all(check.passed is not False for check in results),
            "checks": [
                {"topic": check.topic, "text": check.text, "passed": check.passed}
                for check in results
            ],
            "seconds": round(self.elapsed, 3),
            "failover": None
            if failover is None
            else {
                "gateway": failover.victim,
                "devices": sorted(failover.devices),
                "seconds": round(failover.took, 3),
                "overlap": round(failover.overlap, 3)
                if failover.ended and math.isfinite(failover.overlap)
                else None,
            },
            "received": dict(scene.counts),
            "exported": self.exported(),
            "events": {
                name: {event: count for event, count in events.items() if count}
                for name, events in entries.items()
            },
            "not_seen": [
                event for events in entries.values() for event, count in events.items() if not count
            ],
        }

    def exported(self) -> dict[str, dict[str, int]]:
        """Return the exported and dropped totals per signal, from the gateways' exit summaries."""
        by_signal: dict[str, dict[str, int]] = {}
        for gateway in self.scene.gateways.values():
            for name, export in (gateway.summary or {}).items():
                totals = by_signal.setdefault(name, {"exported": 0, "dropped": 0})
                totals["exported"] += export["exported"]
                totals["dropped"] += sum(export["dropped"].values())
        return by_signal
