# SPDX-License-Identifier: Apache-2.0
"""Runs a gateway as a process: memory tuning, the event loop, signals and the event log."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Any, Final

import heliograph
from heliograph.apps._process_signals import HANG_UP, SIGNALS
from heliograph.apps.gateway._config.gateway_config import GatewayConfig
from heliograph.apps.gateway._devices.log_debounce import SilenceFilter
from heliograph.apps.gateway._gateway import Gateway
from heliograph.catalog import load
from heliograph.handlers import LogLine

# The events that matter most to an operator. The others are only exported as telemetry.
_LOGGED_EVENTS: Final = (
    "gateway.*",
    "gateway.reload.*",
    "gateway.peer.*",
    "gateway.part.*",
    "gateway.client.refused",
    "gateway.readings.dropped",
    "gateway.write.*",
    "gateway.alarm.*",
    "gateway.device.taken",
    "gateway.device.given_up",
    "gateway.device.failing",
    "gateway.device.recovered",
    "gateway.device.warned",
    "gateway.value.missing",
    "gateway.value.returned",
    "gateway.value.doubted",
    "partisan.membership.peer.up",
    "partisan.membership.peer.down",
    "heliograph.otel.dropped",
    "heliograph.jsonlines.dropped",
    "telemetry.handler.failure",
)

_M_ARENA_MAX: Final = -8
"""The glibc `mallopt` parameter that limits the number of malloc arenas."""


def run_process(
    config: GatewayConfig, *, filter_log: bool, on_exit: Callable[[Gateway], None]
) -> None:
    """Run a gateway until SIGINT or SIGTERM, using uvloop if it is installed. SIGHUP reloads it.

    Args:
        config: The initial configuration.
        filter_log: Whether to debounce the logged events and omit redundant ones.
        on_exit: Called once the gateway has stopped, even if it has failed.
    """
    # Readings create thousands of short-lived acyclic objects, so collect less often than usual.
    gc.set_threshold(20_000)
    # Only one thread runs Python at a time, and per-thread malloc arenas would cost 2 MiB more.
    if (set_option := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        set_option(_M_ARENA_MAX, 1)
    factory = None
    if find_spec("uvloop") is not None:
        import uvloop  # noqa: PLC0415 - an optional package

        factory = uvloop.new_event_loop
    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(_run(config, filter_log, on_exit))


async def _run(config: GatewayConfig, filter_log: bool, on_exit: Callable[[Gateway], None]) -> None:
    gateway = Gateway(config)
    loop = asyncio.get_running_loop()

    def on_signal(signum: int) -> None:
        # A signal handler can interrupt any code, so defer the action to the event loop.
        loop.call_soon_threadsafe(gateway.reload if signum == HANG_UP else gateway.stop)

    SIGNALS.serve(on_signal)
    try:
        with _log_events(filter_log):
            await gateway.run()
    finally:
        SIGNALS.end()
        on_exit(gateway)


@contextmanager
def _log_events(filter_log: bool) -> Iterator[None]:
    catalog = load("gateway", "heliograph", "modboss", "partisan")
    log_line = LogLine("heliograph.gateway.events", catalog=catalog)
    silence_filter = SilenceFilter()

    def log_event(event: str, measurements: Any, metadata: Any, config: Any) -> None:
        # The disk buffer logs its own, more informative message about its directory.
        is_redundant = metadata.get("part") == "store"
        if filter_log and (is_redundant or silence_filter.take(event, metadata, time.monotonic())):
            return
        log_line(event, measurements, metadata, config)

    async def log_delayed_events() -> None:
        while True:
            for event_arguments in silence_filter.due(time.monotonic()):
                log_line(*event_arguments)
            await asyncio.sleep(1)

    catalog.attach("heliograph gateway", _LOGGED_EVENTS, log_event, on_failure="keep")
    flush_task = asyncio.create_task(log_delayed_events())
    try:
        yield
    finally:
        flush_task.cancel()
        heliograph.detach("heliograph gateway")
