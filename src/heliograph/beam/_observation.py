# SPDX-License-Identifier: Apache-2.0
"""A subscription to a node's events, and the handling of spans that start but never end.

A span outlives its process by a grace period, because another process may end it. After that, it
fails if the process crashed, and is reported as abandoned if the process exited normally. When an
observation stops, the next one takes over its open spans, unless the node has restarted.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Final

import anyio

from heliograph import Telemetry
from heliograph._util.public_classes import set_module
from heliograph.beam._connection_interface import BeamConnection
from heliograph.beam._event_plan import Plan
from heliograph.beam._export_progress import Progress
from heliograph.beam._received_events import EventReceiver, OpenSpan
from heliograph.beam._relay import Relay
from heliograph.beam._values import converter
from heliograph.beam.errors import BeamError
from heliograph.catalog import Catalog
from heliograph.erlang import Reference, Term

__all__ = ["Observation"]

_OVERDUE_CHECK_INTERVAL_S: Final = 1.0
_EXIT_GRACE_PERIOD_S: Final = 60.0
"""How long to wait for a span to end after its process has exited, because another process may have
taken over the work."""


@set_module("heliograph.beam")
class Observation:
    """An active subscription to a node's events, as yielded by `Node.events`.

    Attributes:
        catalog: The catalog that declares the events.
        unseen: The start and end of the latest gap in the observation, in nanoseconds since the
            epoch, or None if there has been no gap. The end is None while the gap lasts.
    """

    def __init__(
        self,
        connection: BeamConnection,
        telemetry: Telemetry,
        catalog: Catalog,
        plan: Plan,
        progress: Progress,
        fail: Callable[[BeamError], None],
    ) -> None:
        self.catalog: Catalog = catalog
        self.unseen: tuple[int, int | None] | None = None
        self.ended: dict[tuple[str, Hashable], int] = {}
        """The known end times of spans returned by `abandoned`, `take_over` or `give_up`."""
        self._node_name = connection.peer
        self._telemetry = telemetry
        self._to_nanoseconds = plan.native
        self._receiver = EventReceiver(plan, telemetry)
        # For each process that exited normally, the node's system time at the exit.
        self._exit_times: dict[bytes, int] = {}
        # For each process that has exited, when `abandoned` first noticed that.
        self._exit_noticed_at: dict[bytes, float] = {}
        self.relay: Relay = Relay(
            connection, telemetry, self._receiver, progress, self._handle_note, fail
        )
        """The source of the events, which `Node.events` starts and stops."""

    @property
    def counts(self) -> Mapping[str, int]:
        """How many events were `executed`, `dropped` and `unreadable`."""
        return self._receiver.counts

    async def others(self) -> list[str]:
        """Return the hostname and process ID of each other exporter that observes the node."""
        return await self.relay.other_exporters()

    def unfinished(self) -> list[tuple[str, Hashable]]:
        """Return the name and `telemetry_span_context` of each open span."""
        processes = self._receiver.processes.values()
        return _identify(span for process in processes for span in process.open)

    def can_end(self, operation: Hashable) -> bool:
        """Return whether the node can still end a span that an earlier observation saw start."""
        return isinstance(operation, Reference) and operation.creation == self.relay.creation

    async def abandoned(self) -> list[tuple[str, Hashable]]:
        """Return the spans whose process exited without ending them, in the format of `unfinished`.

        Call this every few seconds. Each span is returned once, a minute after its process exited,
        because another process may still end it until then.
        """
        processes = self._receiver.processes
        exited = await self.relay.find_exited(list(processes))
        now = anyio.current_time()
        # Both records only keep the processes that still have open spans.
        self._exit_noticed_at = {
            pid: self._exit_noticed_at.get(pid, now) for pid in exited if pid in processes
        }
        self._exit_times = {pid: time for pid, time in self._exit_times.items() if pid in processes}
        abandoned_spans = []
        for pid, noticed_at in self._exit_noticed_at.items():
            if now - noticed_at < _EXIT_GRACE_PERIOD_S:
                continue
            spans = _identify(self._receiver.forget(pid))
            abandoned_spans += spans
            if pid in self._exit_times:
                self.ended.update(dict.fromkeys(spans, self._exit_times[pid]))
        return abandoned_spans

    def take_over(self, earlier: Observation) -> list[tuple[str, Hashable]]:
        """Adopt the open spans of an earlier observation of the same node.

        Returns:
            The spans that can no longer end, for example because the node has restarted, in the
            format of `unfinished`.
        """
        creation = self.relay.creation
        if creation is None or creation != earlier.relay.creation:
            lost_spans = earlier.give_up()
            self.ended.update(earlier.ended)
            return lost_spans
        self._exit_times.update(earlier._exit_times)
        return _identify(self._receiver.take_over(earlier._receiver, self.can_end))

    def give_up(self) -> list[tuple[str, Hashable]]:
        """Fail the open spans of killed processes, and return the rest as `unfinished` does.

        The returned spans get the time at which the observation stopped as their end time, because
        the node may have been unreachable for days since then.
        """
        self._receiver.fail_crashed(min_age_s=0)
        open_spans = self.unfinished()
        for pid in list(self._receiver.processes):
            self._receiver.forget(pid)
        self.ended.update(dict.fromkeys(open_spans, self.relay.stopped_at_ns))
        return open_spans

    async def fail_late(self) -> None:
        """Call `fail_overdue` periodically until canceled."""
        while True:
            await anyio.sleep(_OVERDUE_CHECK_INTERVAL_S)
            self.fail_overdue()

    def fail_overdue(self) -> None:
        """Fail spans whose process crashed over a minute ago, even if the observation is over."""
        self._receiver.fail_crashed(_EXIT_GRACE_PERIOD_S)

    def _handle_note(self, note: Term) -> None:
        """Handle the exit of a process with open spans, or a gap in the observation."""
        match note:
            case ("ended", bytes(pid), int(time), "normal"):
                self._exit_times[pid] = self._to_nanoseconds(time)
            case ("ended", bytes(pid), int(time), reason):
                error = converter("exception")(reason)
                self._receiver.record_crash(pid, self._to_nanoseconds(time), error)
            case ("unseen", int(since), int(until)):
                start_ns = self._to_nanoseconds(since)
                end_ns = self._to_nanoseconds(until)
                self.unseen = start_ns, end_ns
                self._telemetry.execute(
                    "beam.node.unseen", {"duration": end_ns - start_ns}, {"node": self._node_name}
                )
            case ("unseen", int(since), _):  # the handler is still detached
                self.unseen = self._to_nanoseconds(since), None


def _identify(spans: Iterable[OpenSpan]) -> list[tuple[str, Hashable]]:
    """Return the name and `telemetry_span_context` of each span."""
    return [(span.span, span.context) for span in spans]
