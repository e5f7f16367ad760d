# SPDX-License-Identifier: Apache-2.0
"""A connected BEAM node: list its events, and stream them to a Python dispatcher."""

from __future__ import annotations

import os
import socket
from collections import Counter
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Container,
    Iterable,
    Mapping,
)
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

import anyio
from anyio.abc import TaskGroup

from heliograph import Telemetry
from heliograph._argument_checks import NameOrHandle, resolve_events
from heliograph._core.handlers import is_metrics_handler
from heliograph._util.components import COMPONENTS, use_component
from heliograph._util.flags import parse_flag_argument
from heliograph._util.public_classes import set_module
from heliograph.beam._catalogs import Catalogs, load, running, select
from heliograph.beam._connection_interface import BeamConnection
from heliograph.beam._event_names import dotted_name
from heliograph.beam._event_plan import Plan
from heliograph.beam._export_progress import Progress
from heliograph.beam._gauge_poller import GaugePoller, gauge_events
from heliograph.beam._metric_groups import Groups
from heliograph.beam._node_metrics import MetricPoller
from heliograph.beam._observation import Observation
from heliograph.beam._relay import ExporterRole, describe_start_failure
from heliograph.beam._tap import load_tap
from heliograph.beam._vm_measurements import POLLED, poll
from heliograph.beam.errors import BeamError, ObserveError, RemoteCallError, UnreachableError
from heliograph.catalog import Catalog
from heliograph.erlang import Atom
from heliograph.metrics._aggregate import attached_to

__all__ = ["Node", "Observation", "SeenEvent", "open_node"]

FLOW_CONTROL_WINDOW: Final = 1000
"""The flow control window: how many unacknowledged events a node may send."""

_RETRY_DELAY_S: Final = 1.0

_MAX_SAMPLING_PERIOD_S: Final = 10

_ECTO_QUERY_SPAN: Final = "ecto.query"
"""The span for Ecto queries. Each repository emits it under a different event name."""


@set_module("heliograph.beam")
class SeenEvent(NamedTuple):
    """Statistics for one event on a node."""

    handlers: int
    """The number of handlers attached to the event on the node, excluding heliograph's."""
    executed: int
    """How many times the event was emitted during the sampling period."""


@set_module("heliograph.beam")
class Node:
    """A connected node, as yielded by `connect` and `through`.

    Attributes:
        name: The node name.
        telemetry: The dispatcher on which the node's events are emitted. By default, each node has
            a separate dispatcher so that events from different nodes don't mix.
    """

    def __init__(
        self, connection: BeamConnection, tasks: TaskGroup, telemetry: Telemetry | None = None
    ) -> None:
        self.name: str = connection.peer
        self.telemetry: Telemetry = Telemetry() if telemetry is None else telemetry
        self._connection = connection
        self._tasks = tasks
        self._failure: BeamError | None = None

    def __repr__(self) -> str:
        return f"<node {self.name}>"

    async def seen(self, seconds: float = 3.0) -> Mapping[str, SeenEvent]:
        """Discover the events that have handlers or are emitted during a sampling period.

        Args:
            seconds: The sampling period, capped at 10 seconds. Pass 0 to only list handlers. The
                node traces calls during this period, which adds about a microsecond per event.
                Sampling stops early after 100,000 events.

        Raises:
            ObserveError: Another tool is tracing `telemetry`, the node emits too many events, or
                the node doesn't have the `telemetry` library.
        """
        connection = self._connection
        tap = await load_tap(connection)
        try:
            handled_events = await connection.call(tap, "handled")
        except RemoteCallError:
            raise ObserveError(
                f"cannot observe {self.name}: {describe_start_failure('no_telemetry')}"
            ) from None
        assert isinstance(handled_events, list)
        handler_counts = Counter(map(dotted_name, handled_events))
        event_counts: Counter[str] = Counter()
        if seconds > 0:
            milliseconds = round(min(seconds, _MAX_SAMPLING_PERIOD_S) * 1000)
            match await connection.call(tap, "seen", milliseconds):
                case ("seen", list() as counts):
                    for event, count in counts:
                        event_counts[dotted_name(event)] += count
                case "killed":
                    raise ObserveError(f"{self.name} emits too many events to count them all")
                case _:
                    raise ObserveError(f"another tool is already tracing events on {self.name}")
        return {
            name: SeenEvent(handler_counts[name], event_counts[name])
            for name in sorted(handler_counts + event_counts)
        }

    async def libraries(self) -> frozenset[str]:
        """Return what `events` auto-detects: catalog names and the names of Ecto query events.

        The result may be incomplete while the node is still starting its applications.
        """
        names = await _ecto_query_names(self._connection, await load_tap(self._connection))
        return frozenset([*await running(self._connection), *names])

    async def catalog(
        self,
        catalogs: Catalogs = None,
        *,
        sensitive: bool = False,
    ) -> Catalog:
        """Return the catalog that `events` would use for this node.

        Args:
            catalogs: See `events`.
            sensitive: See `events`.

        Raises:
            CatalogError: A catalog is invalid or unknown.
        """
        return await load(self._connection, catalogs, sensitive=sensitive)

    @asynccontextmanager
    async def events(
        self,
        catalogs: Catalogs = None,
        *patterns: NameOrHandle,
        names: Mapping[str, str] | None = None,
        sensitive: bool = False,
        undeclared: Iterable[NameOrHandle] = (),
        credit: int = FLOW_CONTROL_WINDOW,
        progress: Progress | None = None,
        standby: bool = False,
        dated: bool = False,
        unhandled: bool = True,
        sampled: bool = False,
    ) -> AsyncGenerator[Observation]:
        """Emit the node's events on `telemetry` for the duration of an `async with` block.

            async with node.events(["phoenix", "shop.yaml"]):
                await anyio.sleep_forever()

        Only the fields that the catalogs declare leave the node. Processes on the node never
        block: when the flow control window is full, events are dropped and counted. Drops don't
        affect metrics that `heliograph.otel` or a `metrics.Aggregate` is already collecting from
        `telemetry` when the block starts, because the node aggregates those itself.

        Args:
            catalogs: A catalog, or catalog names and paths, including bundled catalogs such as
                `phoenix`. Defaults to those of the node's running applications.
            patterns: Event name patterns or handles. By default, all events are observed.
            names: Maps an event's name on the node to its name in the catalog, where they differ.
                An event that maps to a span's name is a completed span, with its duration in the
                measurement `total_time`, as Ecto reports a query.
            sensitive: Whether to also fetch fields marked as sensitive, exception messages and
                result values.
            undeclared: Events to observe although no catalog declares them. They carry their
                numeric measurements, and their metadata keys under `keys`.
            credit: The flow control window, that is, the maximum number of events in flight.
            progress: Tracks export progress, so that events that were handled but not yet exported
                count as missed if this process is killed. Passing it also registers this observer
                as an exporter, which makes it appear in `Observation.others`.
            standby: Whether this exporter only starts if no other exporter is observing the node.
            dated: Whether stop and exception events also carry the node's `system_time`.
            unhandled: Whether to also fetch events that, when the block starts, have no handler on
                `telemetry` or are only needed for metrics that the node aggregates.
            sampled: Whether undeclared events carry metadata samples instead of only the keys, for
                `heliograph beam draft`. Samples contain types, numbers and atoms, but no
                strings.

        Raises:
            CatalogError: A catalog is invalid or unknown.
            PatternError: A pattern matches no event, or `names` refers to an undeclared event.
            ObserveError: The node isn't running `telemetry` or can't load the observing module.
            ObservedError: `standby` is set, and another exporter is observing the node.
        """
        connection = self._connection
        catalog = await self.catalog(catalogs, sensitive=sensitive)
        selected = select(catalog, resolve_events(patterns), names or {})
        polled = POLLED.intersection(selected)
        frequency = await connection.call(
            "erlang", "convert_time_unit", 1, Atom("second"), Atom("native")
        )
        assert isinstance(frequency, int)
        tap = await load_tap(connection)
        gauges = (await gauge_events(connection, tap)).intersection(selected)
        remote_names: dict[str, str] = {}
        if _ECTO_QUERY_SPAN in catalog.spans:
            remote_names |= await _ecto_query_names(connection, tap)
        remote_names |= names or {}
        plan = Plan(
            catalog,
            [name for name in selected if name not in polled | gauges],
            remote_names,
            frequency=frequency,
            values=parse_flag_argument(sensitive),
            undeclared=resolve_events(undeclared),
            dated=dated,
            sampled=parse_flag_argument(sampled),
        )
        observation = Observation(
            connection, self.telemetry, catalog, plan, progress or Progress(), self._fail
        )
        catalog.govern(self.telemetry)
        exporter = None if progress is None else ExporterRole(_exporter_label(), standby)
        for document in catalog.documents:
            if document.name in COMPONENTS:  # the node only aggregates the metrics that exist now
                use_component(document.name)
        groups = Groups(plan, attached_to(self.telemetry), self.name)
        if not unhandled:
            self._remove_unhandled(plan, groups.locally_counted_events)
        poller = MetricPoller(connection, tap, groups, progress or Progress())
        await poller.start()  # first, or the earliest events would be missing from the metrics
        await observation.relay.start(tap, plan, credit, exporter)
        polling = partial(poll, connection, self.telemetry, polled)
        gauge_poller = GaugePoller(connection, tap, self.telemetry, catalog, gauges)
        scopes = []
        for work in (polling, gauge_poller.run, poller.run, observation.fail_late):
            scope = anyio.CancelScope()
            scopes.append(scope)
            self._tasks.start_soon(self._run, scope, work)
        try:
            yield observation
        finally:
            for scope in scopes:
                scope.cancel()
            await observation.relay.stop()
            await poller.stop()

    def _remove_unhandled(self, plan: Plan, locally_counted_events: Container[str]) -> None:
        """Remove the events that no local handler needs from the plan."""
        handled_events = {
            handler.event
            for handler in self.telemetry.list_handlers()
            if handler.event in locally_counted_events or not is_metrics_handler(handler.handler_id)
        }
        plan.instructions = [
            instruction
            for instruction, route in zip(plan.instructions, plan.routes, strict=True)
            if not handled_events.isdisjoint(route.names)
        ]

    async def _run(self, scope: anyio.CancelScope, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` until it returns or is canceled, retrying if an overloaded node times out."""
        with scope:
            while True:
                with suppress(UnreachableError):
                    await work()
                    return
                await anyio.sleep(_RETRY_DELAY_S)  # a lost connection cancels this task

    def _fail(self, failure: BeamError) -> None:
        """Cancel the `connect` block and make it raise `failure`."""
        if self._failure is None:
            self._failure = failure
            self._tasks.cancel_scope.cancel()


@asynccontextmanager
async def open_node(
    connection: BeamConnection, run: Callable[[], Awaitable[BeamError]], telemetry: Telemetry | None
) -> AsyncGenerator[Node]:
    """Yield a `Node`, and cancel the block if its connection is lost.

    Args:
        connection: The connection to the node.
        run: Reads from the connection until it closes, and returns the reason.
        telemetry: The dispatcher on which to emit the node's events.
    """

    async def read() -> None:
        node._fail(await run())

    failure: Exception | None = None
    async with anyio.create_task_group() as tasks:
        node = Node(connection, tasks, telemetry)
        tasks.start_soon(read)
        try:
            yield node
        except Exception as error:  # noqa: BLE001 - re-raised below, to avoid an ExceptionGroup
            failure = error
        tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure
    if node._failure is not None:
        raise node._failure


async def _ecto_query_names(connection: BeamConnection, tap: str) -> dict[str, str]:
    """Map the query event of each of the node's Ecto repositories to `ecto.query`."""
    prefixes = await connection.call(tap, "prefixes")
    assert isinstance(prefixes, list)
    return {".".join([*prefix, "query"]): _ECTO_QUERY_SPAN for prefix in prefixes}


def _exporter_label() -> bytes:
    """Return the label under which other exporters see this one."""
    return f"{socket.gethostname()}, process {os.getpid()}".encode()
