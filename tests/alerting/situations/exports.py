# SPDX-License-Identifier: Apache-2.0
"""Faults of the collector and the disk buffer.

The bridge, its delivery policy and its disk buffer are real. Their threads can't run on virtual
time, so a task runs their rounds, and a function stands in for the HTTP transport.
"""

import asyncio
import errno
import os
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import heliograph
from heliograph import otel
from heliograph.otel._delivery.delivery_policy import ExportResult, ExportStatus
from heliograph.otel._delivery.export_thread import Sender
from heliograph.store import Store
from tests.alerting.simulation import END_MINUTE, FAULT_MINUTE, REPAIR_MINUTE
from tests.alerting.situations.expectations import fault, healthy

ACCEPTED = ExportResult(ExportStatus.DELIVERED)
UNAUTHORIZED = ExportResult(ExportStatus.NON_RETRYABLE, "http_401")
UNAVAILABLE = ExportResult(ExportStatus.RETRYABLE, "http_503")
THROTTLED = ExportResult(ExportStatus.RETRYABLE, "http_429", retry_after=30)
HEALTH_EVENTS = ["heliograph.otel.export", "heliograph.otel.dropped", "heliograph.otel.kept"]
CATALOG = """
catalog: shop
version: 1.0.0
brief: A shop
spans: {shop.checkout: {brief: A checkout}}
events: {shop.visited: {brief: A visit}}
"""


class ScriptedPoster:
    def __init__(self, respond, signal, *_args, **_options):
        self._respond = partial(respond, signal)

    def post(self, _request, _items):
        return self._respond()

    def close(self):
        pass


def run_round_if_due(sender, due):
    """Do what a sender's thread does when it wakes up, and return when its next round is due."""
    is_nudged = not sender._inbox.empty()
    while not sender._inbox.empty():
        sender._inbox.get()
    is_early = time.monotonic() < due
    if is_early and (sender.delivery.is_failing or not is_nudged):
        return due
    sender._nudged = False
    delay = sender._run_round(None, early=is_early)
    return max(time.monotonic() + delay, sender.delivery.throttled_until)


def start_shop(world, respond, buffer):
    """Start a service whose collector responds with `respond(signal)`, and return its bridge."""
    catalog = world.make_directory() / "shop.yaml"
    catalog.write_text(CATALOG)
    for replacement in (
        patch.object(Sender, "_run"),
        patch.object(Store, "_run"),
        patch("heliograph.otel._delivery.pipeline.Poster", partial(ScriptedPoster, respond)),
    ):
        world.resources.enter_context(replacement)
    telemetry = heliograph.Telemetry()
    bridge = otel.configure(
        "http://127.0.0.1:4318",
        service_name="shop",
        catalogs=str(catalog),
        disk_buffer=buffer,
        metric_interval=10,
        telemetry=telemetry,
    )
    world.resources.callback(bridge.shutdown, timeout=0)
    pipeline = bridge._backend.pipeline

    async def program(process):
        def forward(event, measurements, metadata, _config):
            process.telemetry.execute(event, measurements, metadata)

        telemetry.attach_many("simulation", HEALTH_EVENTS, forward)
        due_times = dict.fromkeys(pipeline._threads(), 0)
        while True:
            if world.minute < END_MINUTE:
                for _ in range(2):
                    with telemetry.span("shop.checkout"):
                        pass
                telemetry.execute("shop.visited")
            due_times = {sender: run_round_if_due(sender, due) for sender, due in due_times.items()}
            pipeline.store.commit()
            pipeline.store._reopen()
            world.is_backend_reachable = not pipeline._senders["metrics"].delivery.is_failing
            await asyncio.sleep(1)

    world.start(program, service="shop")
    return bridge


@contextmanager
def make_read_only(directory):
    """Fail the disk buffer's writes in one directory."""

    def guard(function):
        def call(file, *args, **options):
            path = os.path.realpath(f"/proc/self/fd/{file}" if isinstance(file, int) else file)
            is_read = function.__name__ == "open" and args[0] & os.O_ACCMODE == os.O_RDONLY
            if path.startswith(str(directory.resolve())) and not is_read:
                raise OSError(errno.EROFS, os.strerror(errno.EROFS))
            return function(file, *args, **options)

        return call

    names = ("open", "write", "pwrite", "fsync", "fdatasync")
    with (
        patch.multiple(os, **{name: guard(getattr(os, name)) for name in names}),
        patch.object(Path, "write_bytes", guard(Path.write_bytes)),
    ):
        yield


# The error type is optional because this pattern also applies to the dashboard.
@fault(
    "Exports keep failing: signal=traces (error.type=http_401 )?service=shop$", within_minutes=15
)
async def collector_rejects_only_traces(world):
    def respond(signal):
        return UNAUTHORIZED if signal == "traces" and world.is_faulty else ACCEPTED

    bridge = start_shop(world, respond, world.make_directory())
    await world.until(REPAIR_MINUTE - 0.1)
    traces = bridge.health().signals["traces"]
    assert traces.queued > 2300
    assert not traces.dropped


@fault("disk buffer.*service=shop", within_minutes=15)
async def buffer_disk_becomes_read_only(world):
    def respond(signal):
        is_overloaded = (world.minute - 2) % 5 * 60 < 40
        return UNAVAILABLE if is_overloaded and signal != "metrics" else ACCEPTED

    buffer = world.make_directory()
    bridge = start_shop(world, respond, buffer)
    await world.until(FAULT_MINUTE)
    with make_read_only(buffer):
        await world.until(REPAIR_MINUTE)
        assert bridge.health().problem


@healthy
async def collector_throttles_briefly(world):
    def respond(_signal):
        is_throttling = any(0 <= (world.minute - start) * 60 < 55 for start in (12, 24, 36))
        return THROTTLED if is_throttling else ACCEPTED

    bridge = start_shop(world, respond, world.make_directory())
    await world.until(END_MINUTE + 0.5)
    assert bridge.health().signals["traces"].exported == 2 * 60 * END_MINUTE
