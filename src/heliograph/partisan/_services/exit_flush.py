# SPDX-License-Identifier: Apache-2.0
"""Flushes the blocking nodes that are still open when the process exits.

A blocking node only queues messages for its daemon thread, which the exit would end first. The
nodes stay open, because the application's own daemon threads may still be using them.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections import Counter
from contextlib import suppress
from typing import Final

from heliograph._util.at_exit import final_callbacks
from heliograph._util.loss_logger import LossLogger
from heliograph.partisan._local.event_reporter import EventReporter
from heliograph.partisan._services import shutdown
from heliograph.partisan._transport.driver import Driver

_FLUSH_SHARE: Final = 0.9
"""The share of `Limits.shutdown_timeout` for the flush. The rest is for reporting its result."""
_loss_log: Final = LossLogger("heliograph.partisan")
_open_nodes: Final[dict[Driver, tuple[EventReporter, asyncio.AbstractEventLoop]]] = {}


def register(driver: Driver, reporter: EventReporter, loop: asyncio.AbstractEventLoop) -> None:
    """Flush a node at exit, unless it is unregistered first."""
    _open_nodes[driver] = reporter, loop
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is not None and multiprocessing.parent_process() is not None:
        # Its forked children discard the `atexit` handlers that they inherit.
        multiprocessing.util.Finalize(None, _flush_open_nodes, exitpriority=0)


def unregister(driver: Driver) -> None:
    """Forget a node that has stopped."""
    _open_nodes.pop(driver, None)


def _flush_open_nodes() -> None:
    started_at = time.monotonic()
    flushes = {}
    while _open_nodes:
        driver, (reporter, loop) = _open_nodes.popitem()
        if loop.is_running():
            flushes[driver] = asyncio.run_coroutine_threadsafe(_flush(driver, reporter), loop)
    with suppress(KeyboardInterrupt):
        for driver, flush in flushes.items():
            try:
                flush.result(started_at + driver.setup.limits.shutdown_timeout - time.monotonic())
            except Exception as error:  # noqa: BLE001 - such as a timeout, if the loop is blocked
                _loss_log.warning("%s could not flush at exit: %r", driver.setup.name, error)


async def _flush(driver: Driver, reporter: EventReporter) -> None:
    await shutdown.flush(driver, driver.setup.limits.shutdown_timeout * _FLUSH_SHARE)
    counts: Counter[tuple[str | None, str | None]] = Counter()
    for ledger in driver.core.delivery.ledgers():
        counts[ledger.peer, ledger.channel] += ledger.unacknowledged_count
    for link in driver.connections.links.values():
        counts[link.peer, link.channel] += link.count_unsent_messages()
    for (peer, channel), count in (+counts).items():
        reporter.dropped("shutdown", count, peer=peer, channel=channel)
    if counts.total():
        _loss_log.warning(
            "%s is exiting with messages that are unsent or unacknowledged: %d. To wait longer,"
            " call flush(), or raise Limits.shutdown_timeout",
            driver.setup.name,
            counts.total(),
        )


final_callbacks.insert(0, _flush_open_nodes)  # first, so that the final export includes its reports
if hasattr(os, "register_at_fork"):  # a node belongs to the process that started it
    os.register_at_fork(after_in_child=_open_nodes.clear)
