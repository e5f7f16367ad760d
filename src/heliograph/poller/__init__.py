# SPDX-License-Identifier: Apache-2.0
"""Periodic polling: take named measurements on a schedule, and emit the results as events.

    poller = Poller(period=5.0)
    poller.add("shop.queue.size", lambda: {"count": queue.qsize()})

    async with poller:      # as a task in the running asyncio event loop
        await serve()

    with poller:            # or in a dedicated thread, for Trio and synchronous applications
        serve()

The design follows Erlang's telemetry_poller, and adds jitter, timeouts and `on_failure`.
"""

from heliograph.poller._measurements import Measure, MeasurementInfo
from heliograph.poller._runner import Poller
from heliograph.poller._schedule import Clock, MonotonicClock, Schedule
from heliograph.poller._session import THREAD_NAME

__all__ = [
    "THREAD_NAME",
    "Clock",
    "Measure",
    "MeasurementInfo",
    "MonotonicClock",
    "Poller",
    "Schedule",
]
