# SPDX-License-Identifier: Apache-2.0
"""Workers of several releases that share a directory, and start, overlap, stop and get killed.

No backend counts an event twice. Only a kill or a deleted directory loses any, at most those since
the last export. That holds for Prometheus's `increase` too, and through outages, long downtime and
changes of the endpoint. A release doesn't double a gauge.
The workers are real processes, but they only hold an election or export when a step says so.
"""

from __future__ import annotations

import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

from heliograph import execute, otel
from heliograph.apps.collect import NumberPoint
from heliograph.metrics._aggregate import attached
from heliograph.otel._backends import pipeline_metrics
from tests.scenarios.scenario import Scenario, Step, draw_options
from tests.support.scripted_collector import serve_otlp_http
from tests.support.stream_consumers import (
    CONSUMERS,
    MetricsBackend,
    count_events,
    prometheus_increase,
    prometheus_sum,
)
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

CATALOG = """
catalog: shop
version: 1.{release}.0
brief: A shop
fields:
  country: {{type: string, brief: Where}}
  price: {{type: float, unit: "{{coin}}", brief: Price}}
events:
  shop.order: {{brief: An order, measurements: [price], metadata: [country], log: false}}
metrics:
  shop.orders: {{brief: Orders, instrument: counter, event: shop.order, tags: [country]}}
  shop.last_price:
    {{brief: Last price, instrument: last_value, event: shop.order, measurement: price}}
  shop.price:
    {{brief: Prices, instrument: histogram, event: shop.order, measurement: price,
     buckets: {buckets}}}
"""
BUCKETS = ["[1, 10]", "[1, 10]", "[2, 5, 100]", "exponential"]
"""The buckets of each release."""
TRIAL_METRIC = (
    "  shop.trial: {brief: Only in some releases, instrument: counter, event: shop.order}"
)
RELEASES_WITH_TRIAL = (0, 2)
PERMANENT_METRICS = ("shop.orders", "shop.price")
PRICES = (0.0, 0.1, 3.3, 70.0, 1e6)

KILL_POINT_FILES = ("export_stream.py", "service_totals.py", "reading_and_writing.py")
"""A step with `killed_at` kills its worker after that many lines of these files."""
MAX_KILL_POINT = 320
INCREASE = "Prometheus's increase()"

_context = multiprocessing.get_context("forkserver")
_context.set_forkserver_preload([__name__, "heliograph.otel._setup"])


def generate(rng):
    actions = {"start": 4, "record": 6, "export": 4, "flush": 1, "stop": 2, "kill": 1}
    actions |= {
        "deploy": 2,
        "upgrade": 0.5,
        "outage": 1,
        "downtime": 0.5,
        "move": 0.5,
        "delete": 0.5,
    }
    chosen = ["start", *rng.choices(list(actions), list(actions.values()), k=rng.randint(8, 24))]
    settings = draw_options(rng, 0.25, stable_id=[True])
    return Scenario(*(generate_step(rng, action) for action in chosen), **settings)


def generate_step(rng, action):
    options = {}
    if action in {"start", "deploy", "upgrade", "outage", "downtime", "move"}:
        options |= draw_options(rng, 0.8, release=range(len(BUCKETS)))
        options |= draw_options(rng, 0.2, role=["tasks"])
    elif action != "delete":
        options |= draw_options(rng, 0.7, worker=[1, 2, 3])
    if action == "record":
        options |= draw_options(rng, 0.5, count=[2, 7], country=["fr"], price=PRICES)
    elif action not in {"kill", "outage", "delete"}:
        options |= draw_options(rng, 0.3, killed_at=range(MAX_KILL_POINT))
    return Step(action, **options)


class KillSwitch:
    """Kills the process after a number of lines, counted in all threads."""

    def __init__(self, lines):
        self.remaining_lines = lines
        sys.settrace(self._trace)
        threading.settrace(self._trace)

    def _trace(self, frame, event, _argument):
        if not frame.f_code.co_filename.endswith(KILL_POINT_FILES):
            return None
        if event == "line" and self.remaining_lines is not None:
            self.remaining_lines -= 1
            if self.remaining_lines < 0:
                os.kill(os.getpid(), signal.SIGKILL)
        return self._trace


def serve(connection, settings, killed_at, is_backend_up):
    """Run a worker, which responds to each command with the directory's number of orders."""
    pipeline_metrics._ELECTION_INTERVAL_S = 3600
    switch = KillSwitch(killed_at)
    bridge = otel.configure(service_name="shop", signals=["metrics"], **settings)
    [aggregate] = attached()
    aggregate.workers.join()
    if is_backend_up:  # a stream that has just ended is sent in the background
        wait_until(lambda: not bridge.health().signals["metrics"].queued)
    while True:
        switch.remaining_lines = None
        orders = [metric for metric in aggregate.collect() if metric.name == "shop.orders"]
        connection.send(sum(point.value for metric in orders for point in metric.points))
        command, arguments, switch.remaining_lines = connection.recv()
        if command == "record":
            count, country, price = arguments
            for _ in range(count):
                execute("shop.order", {"price": price}, {"country": country})
        elif command == "stop":
            assert bool(bridge.shutdown(WAIT_TIMEOUT_S)) is arguments[0]
            return
        elif command == "flush" or aggregate.workers.exports():
            assert bool(bridge.flush(WAIT_TIMEOUT_S)) is arguments[0]


class Worker:
    def __init__(self, release, settings, killed_at, is_backend_up):
        self.release = release
        self.attributes = settings["resource_attributes"]
        self.connection, other_end = _context.Pipe()
        arguments = (other_end, settings, killed_at, is_backend_up)
        self.process = _context.Process(target=serve, args=arguments)
        self.process.start()
        other_end.close()


class Service:
    """The workers, and the ledger of what they have recorded."""

    def __init__(self, directory, collector, stable_id=False):
        self.directory = directory
        self.collector = collector
        self.stable_id = stable_id
        self.workers = []
        self.violations = {}
        self.recorded = Counter()
        self.unsent = 0
        """The number of orders since the last export."""
        self.losable = 0
        """The number of those that may never arrive."""
        self.may_lack_zeros = False
        """Whether a worker has exited with zeros that it couldn't deliver."""
        self.may_lack_markers = False
        """Whether a stream may have been lost, or its worker killed, before it was ended."""
        self.deleted = 0
        """The number of orders in directories that were deleted."""
        self.endpoint = collector.endpoint()
        self.forgotten = []
        """The metrics of earlier backends, and of times that the backend no longer remembers."""
        self.counted = Counter()
        self.checked_exports = 0
        self.resources = set()

    def start(self, release=0, role="web", killed_at=None):
        catalog = self.directory / f"{release}.yaml"
        text = CATALOG.format(release=release, buckets=BUCKETS[release])
        catalog.write_text(text + TRIAL_METRIC * (release in RELEASES_WITH_TRIAL))
        # Releases 2 and 3 only differ in their catalog.
        attributes = {"service.version": f"1.{min(release, 2)}", "shop.role": role}
        if self.stable_id:
            attributes["service.instance.id"] = "shop-1"
        settings = {
            "endpoint": self.endpoint,
            "catalogs": [catalog],
            "multiprocess_dir": self.directory / "shared",
            "resource_attributes": attributes,
        }
        self.resources.add(repr(attributes))
        self.workers.append(Worker(release, settings, killed_at, not self.collector.is_down))
        self._wait_for(self.workers[-1])

    def deploy(self, **options):
        """Replace all workers without an overlap."""
        self._stop_all()
        self.start(**options)

    def outage(self, **options):
        """Record and deploy while the backend is down, and export once it has recovered."""
        self.collector.is_down = True
        self.record(count=3)
        self.deploy(**options)
        self.record(count=2, country="nl")
        self.export()
        self.collector.is_down = False
        self.export()

    def downtime(self, **options):
        """Deploy after the service has been stopped for two hours."""
        self._abandon_stream()
        if (stream := self.directory / "shared/stream.json").exists():
            os.utime(stream, (0, time.time() - 7200))
        self.start(**options)

    def move(self, **options):
        """Deploy with the endpoint of an empty backend."""
        self._abandon_stream()
        self.endpoint += "/next"
        self.start(**options)

    def delete(self):
        """Delete the directory under the running workers, which notice it at their next export."""
        # Workers without any series don't recreate a deleted directory.
        if not (self.workers and (self.directory / "shared").exists()):
            return
        shutil.rmtree(self.directory / "shared")
        self.deleted = self.recorded["shop.orders"]
        self.may_lack_markers = True
        self.losable = self.unsent
        self.resources.add("unknown")
        # The new directory's zeros may be stamped some milliseconds before its creation.
        earliest = time.monotonic() + 0.05
        wait_until(lambda: time.monotonic() > earliest)
        for worker in range(len(self.workers)):
            self.flush(worker)

    def _stop_all(self):
        while self.workers:
            self.stop()

    def _abandon_stream(self):
        self._stop_all()
        self.losable = self.unsent  # the last worker may have been killed
        self.resources.add("unknown")
        self.forgotten.append(self.collector.metrics)
        self.collector.metrics = []
        self.checked_exports = 0

    def upgrade(self, **options):
        """Deploy to a directory that records no stream, like those of 0.10.0."""
        self._stop_all()
        (self.directory / "shared/stream.json").unlink(missing_ok=True)
        self.losable = self.unsent  # the last worker may have been killed
        self.may_lack_markers = True
        self.resources.add("unknown")
        self.start(**options)

    def record(self, worker=0, count=1, country="de", price=1.5):
        if self.workers:
            release = self.workers[worker % len(self.workers)].release
            self.recorded.update(dict.fromkeys(PERMANENT_METRICS, count))
            self.recorded["shop.trial"] += count * (release in RELEASES_WITH_TRIAL)
            self.unsent += count
            self._send("record", worker, None, count, country, price)

    def export(self, worker=0, killed_at=None):
        """Let a worker hold an election, and export if it is the leader."""
        self._send("export", worker, killed_at, not self.collector.is_down)

    def flush(self, worker=0, killed_at=None):
        self._send("flush", worker, killed_at, not self.collector.is_down)

    def stop(self, worker=0, killed_at=None):
        self._send("stop", worker, killed_at, not self.collector.is_down)

    def kill(self, worker=0):
        if self.workers:
            selected = self.workers[worker % len(self.workers)]
            selected.process.kill()
            self._remove(selected)

    def _send(self, command, worker, killed_at, *arguments):
        if self.workers:
            selected = self.workers[worker % len(self.workers)]
            selected.connection.send((command, arguments, killed_at))
            self._wait_for(selected)

    def _wait_for(self, worker):
        try:
            total = worker.connection.recv()
        except EOFError:
            self._remove(worker)
            if worker.process.exitcode == -signal.SIGKILL:
                self.losable = self.unsent
                self.may_lack_zeros = True
                self.may_lack_markers = True
            elif worker.process.exitcode:
                self.violations["worker-fails"] = f"exit code {worker.process.exitcode}"
        else:
            if total != self.recorded["shop.orders"] - self.deleted:
                self.violations["totals-change"] = f"{total} for {self.recorded}"
        self._check_exports()

    def _remove(self, worker):
        worker.process.join()
        worker.connection.close()
        self.workers.remove(worker)

    def _check_exports(self):
        """Compare what each consumer has counted since the last check with the unsent orders."""
        metrics = [metric for metric in self.collector.metrics if metric.name in self.recorded]
        points = [point for metric in metrics[self.checked_exports :] for point in metric.points]
        if all(point.start == point.time for point in points):
            return  # only zeros have arrived, so the orders are still unsent
        for metric in metrics[self.checked_exports :]:
            print(metric.name, metric.source.resource, metric.points)
            for point in metric.points:
                self._check_histogram(point)
        self.checked_exports = len(metrics)
        for consumer in (*CONSUMERS, INCREASE):
            # With a stable ID, a restart without its zero is only noticed if the value drops.
            ignores_start = self.stable_id and consumer != "cumulativetodelta"
            needs_zeros = consumer == INCREASE or ignores_start
            may_miss_restart = needs_zeros and self.may_lack_zeros
            for name, recorded in self.recorded.items():
                periods = (*self.forgotten, metrics)
                counted = sum(count(period, name, consumer) for period in periods)
                increase = counted - self.counted[consumer, name]
                self.counted[consumer, name] = counted
                example = f"{consumer} adds {increase} of {self.unsent} to {name}"
                if counted > recorded or (name in PERMANENT_METRICS and increase > self.unsent):
                    self.violations.setdefault("counted-twice", example)
                is_incomplete = increase < self.unsent - self.losable
                if is_incomplete and name in PERMANENT_METRICS and not may_miss_restart:
                    self.violations.setdefault("lost", example)
        self.unsent = self.losable = 0
        self.may_lack_zeros = False

    def _check_histogram(self, point):
        if not isinstance(point, NumberPoint):
            buckets = getattr(point, "bucket_counts", None) or (point.zero_count, *point.positive)
            if sum(buckets) != point.count or not 0 <= point.sum <= point.count * max(PRICES):
                self.violations.setdefault("inconsistent-histogram", repr(point))

    def finish(self):
        """Check that a worker that runs alone exports a last order, under its own resource."""
        while len(self.workers) > 1:
            self.stop()
        if not self.workers:
            self.start()
        self.export()
        self.record()
        self.export()
        if self.unsent:
            self.violations["no-export"] = f"{self.unsent} orders are unsent"
        price = prometheus_sum(self.collector.metrics, "shop.last_price")
        if price != 1.5 and not self.may_lack_markers:
            self.violations["doubled-gauge"] = f"{price} for 1.5"
        resource = self.collector.metrics[-1].source.resource
        if not resource.items() >= self.workers[0].attributes.items():
            self.violations["stale-resource"] = repr(resource)
        instances = {m.source.resource["service.instance.id"] for m in self.collector.metrics}
        if len(self.resources) == 1 and len(instances) > 1:
            self.violations["needless-stream"] = repr(instances)


def count(metrics, name, consumer):
    if consumer == INCREASE:
        return prometheus_increase(metrics, name)
    return count_events(metrics, name, consumer)


def run(scenario):
    collector = MetricsBackend()
    with tempfile.TemporaryDirectory() as directory, serve_otlp_http(receiver=collector):
        service = Service(Path(directory), collector, **scenario.settings)
        try:
            for step in scenario.steps:
                print(step)
                getattr(service, step.action)(**step.options)
            service.finish()
        finally:
            while service.workers:
                service.kill()
        return service.violations
