# SPDX-License-Identifier: Apache-2.0
"""Flushing messages, leaving a cluster and stopping a node.

Docker kills a container 10 seconds after SIGTERM, so the steps of a shutdown share one deadline of
`Limits.shutdown_timeout`. `leave` ends with its connections closed, and the application's calls,
requests and inboxes have one grace period, so that the exit that follows doesn't start the wait
again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final

import anyio

from heliograph._util.loss_logger import LossLogger
from heliograph.partisan._protocol import inputs
from heliograph.partisan._services.broadcasts import Broadcasts
from heliograph.partisan._services.calls import Calls
from heliograph.partisan._services.inbox_drain import InboxDrain
from heliograph.partisan._services.messaging import Messaging
from heliograph.partisan._transport.driver import Driver
from heliograph.partisan._transport.link import Link
from heliograph.partisan.errors import UnknownNodeError
from heliograph.partisan.wire import Atom

_MIN_STEP_SHARE: Final = 0.1
"""The share of `Limits.shutdown_timeout` that a step gets even after the deadline, so that healthy
peers still receive their messages when a dead peer or a stuck call has used up the time."""
_CATCH_UP_INTERVAL_S: Final = 0.05
"""How often a departing node repeats its announcements to a peer that is catching up."""
_WRITE_CHECK_INTERVAL_S: Final = 0.005
_loss_log: Final = LossLogger("heliograph.partisan")


class _Deadline:
    """The time at which a shutdown stops waiting, as an `anyio.current_time` timestamp."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self.min_step_s: float = seconds * _MIN_STEP_SHARE
        self.expires_at: float = anyio.current_time() + seconds

    def renew(self) -> None:
        self.expires_at = anyio.current_time() + self._seconds

    def step_timeout(self) -> float:
        return max(self.expires_at - anyio.current_time(), self.min_step_s)


async def flush(driver: Driver, seconds: float) -> int:
    """Wait until the queued messages are sent or acknowledged; see `Node.flush` for the result."""
    write_ends: dict[Link, int] = {}
    for link in list(driver.connections.links.values()):
        link.flush()  # the process may exit before the event loop's next iteration
        if pending_bytes := link.count_pending_bytes():
            write_ends[link] = link.sent_bytes + pending_bytes
    delivery = driver.core.delivery
    serial = delivery.next_serial()
    reported_count = delivery.reported_drop_count
    drop_count = delivery.drop_count
    # Messages that are sent during the wait belong to the next flush, even if they are dropped.
    with delivery.counting_drops(before=serial) as dropped, anyio.move_on_after(seconds):
        await _wait_for_acknowledgments(driver, serial, seconds)
        await _wait_until_sent(write_ends, driver.setup.limits.shutdown_timeout * _MIN_STEP_SHARE)
    drop_count += dropped.total()
    delivery.reported_drop_count = max(delivery.reported_drop_count, drop_count)
    remaining = sum(ledger.count_unacknowledged_before(serial) for ledger in delivery.ledgers())
    return remaining + drop_count - reported_count


async def _wait_until_sent(write_ends: dict[Link, int], stall_timeout_s: float) -> None:
    """Wait until each link has sent its number of bytes, unless none of them makes progress."""
    previous_backlog = 0
    with anyio.CancelScope() as scope:
        while backlog := sum(
            max(end - link.sent_bytes, 0)
            for link, end in write_ends.items()
            if link.count_pending_bytes()
        ):
            if backlog != previous_backlog:
                scope.deadline = anyio.current_time() + stall_timeout_s
            previous_backlog = backlog
            await anyio.sleep(_WRITE_CHECK_INTERVAL_S)  # transports don't report their progress


async def _wait_for_acknowledgments(driver: Driver, serial: int, seconds: float) -> None:
    delivery = driver.core.delivery
    with anyio.move_on_after(seconds):
        while not all(ledger.is_acknowledged_before(serial) for ledger in delivery.ledgers()):
            await driver.scheduler.wait_for_progress()


async def _flush_until_stalled(driver: Driver, deadline: _Deadline) -> None:
    """Wait until the queued messages are acknowledged, renewing the deadline on progress.

    Only unfinished backlogs count, because traffic to healthy peers must not prolong the wait for
    a dead one.
    """
    serial = driver.core.delivery.next_serial()
    backlogs = _measure_backlogs(driver, serial)
    while backlogs:
        await _wait_for_acknowledgments(driver, serial, deadline.min_step_s)
        previous = backlogs
        backlogs = _measure_backlogs(driver, serial)
        if any(size < previous.get(key, 0) for key, size in backlogs.items()):
            deadline.renew()
        elif anyio.current_time() >= deadline.expires_at:
            return


def _measure_backlogs(driver: Driver, serial: int) -> dict[tuple[Atom, Atom], int]:
    """Count the missing acknowledgments and read receipts of each unflushed peer and channel.

    A full inbox withholds its acknowledgments, so only receipts show that it is being read.
    """
    return {
        (ledger.peer, ledger.channel): unacknowledged + ledger.count_unread_before(serial)
        for ledger in driver.core.delivery.ledgers()
        if (unacknowledged := ledger.count_unacknowledged_before(serial))
    }


async def remove_peer(driver: Driver, name: Atom, seconds: float) -> int:
    """Flush a peer while it is connected, and remove it. Return the number of dropped messages."""
    core = driver.core
    peer = core.peers.get(name)
    if peer is None:
        raise UnknownNodeError(f"{name} is not a member of the cluster; members() lists them")
    serial = core.delivery.next_serial()
    with core.delivery.counting_drops() as dropped, anyio.move_on_after(seconds):
        while peer.connected and not all(
            ledger.is_acknowledged_before(serial) for ledger in core.delivery.ledgers(name)
        ):
            await driver.scheduler.wait_for_progress()
    lost = core.count_undelivered(name) + dropped[name]
    if name in core.peers:
        driver.dispatch(inputs.Leave(name))
    return lost


async def leave(
    driver: Driver,
    messaging: Messaging,
    broadcasts: Broadcasts,
    calls: Calls,
    seconds: float | None,
) -> int:
    """Leave the cluster, and return the number of messages that were dropped.

    Without `seconds`, wait for acknowledgments while peers make progress, up to
    `Limits.flush_timeout`.
    """
    core = driver.core
    limits = driver.setup.limits
    deadline = _Deadline(limits.shutdown_timeout)

    async def flush_queued() -> None:
        if seconds is None:
            await _flush_until_stalled(driver, deadline)
        else:
            await _wait_for_acknowledgments(driver, core.delivery.next_serial(), seconds)

    # A broadcast that is read after the positions were shared would be repeated to the replacement.
    inbox_drain = InboxDrain(messaging, [*messaging.recent_inboxes(), *broadcasts.recent_inboxes()])
    with calls.rejecting(), core.delivery.counting_drops() as dropped:
        try:
            with anyio.move_on_after(limits.flush_timeout if seconds is None else seconds):
                await flush_queued()
                await calls.drain()
                await inbox_drain.wait(calls.remaining_grace_period())
                # Reject new messages from now on. Otherwise, an application that keeps sending
                # would prevent the node from leaving.
                messaging.start_leaving()
                await flush_queued()
            messaging.start_leaving()
            messaging.reject_unread_requests()
            if seconds is not None:
                deadline.renew()
            await _let_peers_catch_up(driver, deadline)
            await _send_receipts(driver, deadline.step_timeout())
            # The exit that follows has no connection on which to share the positions.
            driver.dispatch(inputs.SharePositions(broadcasts.read_positions()))
            await _wait_until_read(driver, deadline.step_timeout())
            await _finish_connecting(driver, deadline.min_step_s)
            _log_refusals(driver)
            lost = dropped + Counter({name: core.count_undelivered(name) for name in core.peers})
            driver.dispatch(inputs.Leave(None))
        finally:
            messaging.leaving = False
        _log_losses(f"{driver.setup.name} left the cluster", lost, calls)
        await driver.connection_manager.close_within(deadline.step_timeout())
    return lost.total()


async def _send_receipts(driver: Driver, seconds: float) -> None:
    """Report what has been read, even to a new peer, which would otherwise count it as dropped."""
    with anyio.move_on_after(seconds):
        while driver.receiver.receipts.are_deferred:
            await driver.scheduler.wait_for_progress()
    driver.receiver.receipts.send()


async def _wait_until_read(driver: Driver, seconds: float) -> None:
    """Wait until peers have read everything that was written to them.

    Peers close their connections as soon as they learn that this node has left. That notification
    uses a different connection, so it could overtake messages.
    """
    with anyio.move_on_after(seconds):
        since = driver.scheduler.now()
        driver.dispatch(inputs.PingAll())
        while driver.core.unread(since):
            await driver.scheduler.wait_for_progress()


async def _finish_connecting(driver: Driver, seconds: float) -> None:
    """Connect back to peers that have just connected, or they would never learn of the leave."""
    with anyio.move_on_after(seconds):
        while driver.core.is_connecting_back():
            await driver.scheduler.wait_for_progress()


async def _let_peers_catch_up(driver: Driver, deadline: _Deadline) -> None:
    """Let restarted or congested peers fetch broadcasts, which no other node may have."""
    # If a backlog congests the link, the peer requests the rest again after half of this timeout.
    graft_timeout_s = driver.core.config.broadcast.graft_timeout / 1e9
    seconds = max(graft_timeout_s, deadline.min_step_s)
    resume_deadline = anyio.current_time() + seconds
    trees = driver.core.trees
    with anyio.move_on_after(deadline.step_timeout()):
        while trees.plumtree.count_postponed() or (
            anyio.current_time() < resume_deadline
            and trees.is_peer_catching_up(driver.scheduler.now())
        ):
            driver.dispatch(inputs.Fired(inputs.TimerKey("lazy")))
            await anyio.sleep(_CATCH_UP_INTERVAL_S)
    if count := trees.plumtree.count_postponed():
        _loss_log.warning(
            "%s is shutting down before a slow peer has fetched %d of its broadcasts, which may be"
            " lost. Raise Limits.shutdown_timeout, or send them with ack=True",
            driver.setup.name,
            count,
        )


async def stop(
    driver: Driver, messaging: Messaging, broadcasts: Broadcasts, calls: Calls, *, is_canceled: bool
) -> None:
    """Drain the node for up to `Limits.shutdown_timeout` seconds, then close all connections.

    If the node's block was canceled, running calls are canceled with it, and inboxes stay unread.
    """
    deadline = _Deadline(driver.setup.limits.shutdown_timeout)
    inboxes = [*messaging.recent_inboxes(), *broadcasts.recent_inboxes()]
    for inbox in inboxes:
        inbox._is_node_exiting = True
    messaging.close_inboxes()
    broadcasts.close_inboxes()
    # Closing has woken the idle consumers, so the drain waits for them too.
    inbox_drain = InboxDrain(messaging, inboxes)
    with calls.rejecting(), driver.core.delivery.counting_drops() as dropped:
        try:
            with anyio.CancelScope(shield=True):
                driver.receiver.receipts.send()
                if not is_canceled:
                    await calls.drain()
                    await inbox_drain.wait(max(calls.remaining_grace_period(), deadline.min_step_s))
                    _log_busy_consumers(driver, inbox_drain)
                messaging.reject_unread_requests()
                await _let_peers_catch_up(driver, deadline)
                serial = driver.core.delivery.next_serial()
                await _wait_for_acknowledgments(driver, serial, deadline.step_timeout())
                # Other tasks and threads may have kept sending. Reject their next messages, and
                # wait for those that were accepted.
                messaging.start_leaving()
                if (last_serial := driver.core.delivery.next_serial()) > serial + 1:
                    await _wait_for_acknowledgments(driver, last_serial, deadline.step_timeout())
                # Consumers may have drained their inboxes in the meantime.
                await _send_receipts(driver, deadline.step_timeout())
        except asyncio.CancelledError, KeyboardInterrupt:
            # The shield doesn't stop `Task.cancel`, `asyncio.timeout` or Ctrl-C on Trio, and
            # sockets must not leak.
            messaging.outbox.close()
            _report_unread(driver, messaging, broadcasts)
            await driver.stop(anyio.current_time())
            raise
        else:
            messaging.outbox.close()
            _report_unread(driver, messaging, broadcasts)
            _log_refusals(driver)
            await driver.stop(deadline.expires_at)
        finally:
            _log_losses(f"{driver.setup.name} stopped", dropped, calls)


def _report_unread(driver: Driver, messaging: Messaging, broadcasts: Broadcasts) -> None:
    """Report the unread `ack=True` messages, and leave the unread broadcasts to the replacement."""
    driver.dispatch(inputs.SharePositions(broadcasts.read_positions()))
    arrivals = set(driver.receiver.receipts.unread_arrivals())
    for inbox in messaging.recent_inboxes():
        arrivals.update(arrival for arrival in inbox._unretained if not arrival.is_read)
    lost = Counter(arrival.inbox.name for arrival in arrivals if not arrival.is_retained)
    for name, count in sorted(Counter(arrival.inbox.name for arrival in arrivals).items()):
        messaging.reporter.left_unread(name, count, lost[name])


def _log_busy_consumers(driver: Driver, inbox_drain: InboxDrain) -> None:
    for name in inbox_drain.busy_names():
        _loss_log.warning(
            "%s is stopping while a consumer of %r is still processing, so its work may be lost."
            " Close the inbox and await the consumer before the exit, or raise"
            " Limits.shutdown_timeout",
            driver.setup.name,
            name,
        )


def _log_refusals(driver: Driver) -> None:
    """Name the inboxes that are the reason for dropped messages."""
    streams = driver.core.delivery.streams()
    refused = {f"{str(stream.name)!r} at {stream.peer}" for stream in streams if stream.refused}
    if refused:
        _loss_log.warning(
            "%s is shutting down with ack=True messages for inboxes that are full, closed or were"
            " never registered: %s",
            driver.setup.name,
            ", ".join(sorted(refused)),
        )


def _log_losses(event: str, dropped: Counter[Atom], calls: Calls) -> None:
    if dropped:
        counts = ", ".join(f"{count} by {peer}" for peer, count in dropped.items())
        _loss_log.warning(
            "%s and dropped messages that were not acknowledged or read: %s", event, counts
        )
    if unfinished := calls.unfinished():
        counts = ", ".join(f"{count} of {function}" for function, count in unfinished.items())
        _loss_log.warning("%s and abandoned calls that were still running: %s", event, counts)
