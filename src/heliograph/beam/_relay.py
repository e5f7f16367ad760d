# SPDX-License-Identifier: Apache-2.0
"""Control the relay, the process on a node that forwards its events: start, credit and shutdown.

The relay only sends as many events and bytes as it has credit for, and drops the rest. This side
returns the credit for each batch once it has handled the batch.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import count
from time import time_ns
from typing import Final, NamedTuple

import anyio

from heliograph import Telemetry
from heliograph.beam._values import ABSENT
from heliograph.beam.errors import (
    BeamError,
    ObservedError,
    ObserveError,
    RemoteCallError,
    UnreachableError,
)
from heliograph.erlang import Atom, Pid, Term
from heliograph.erlang._text import format_term
lazy from heliograph.beam._connection_interface import BeamConnection
lazy from heliograph.beam._event_plan import Plan
lazy from heliograph.beam._export_progress import Progress
lazy from heliograph.beam._received_events import EventReceiver

__all__ = ["ExporterRole", "Relay", "describe_start_failure"]

_STOP_TIMEOUT_S: Final = 2.0

_relay_ids: Final = count(1)


class ExporterRole(NamedTuple):
    """Registers an observer on the node as an exporter."""

    label: bytes
    """The text by which other exporters identify this one."""
    standby: bool
    """Whether the relay only starts if no other exporter is observing the node."""


class Relay:
    """The observer's side of one relay.

    Args:
        connection: The connection to the node.
        telemetry: The dispatcher on which lost events are reported.
        receiver: Decodes and emits the events.
        progress: Counts the events that were handled and exported.
        on_note: Called with each message that isn't an event, such as the exit of a process.
        on_failure: Called if the relay exits unexpectedly.

    Attributes:
        stopped_at_ns: When `stop` was called, in nanoseconds since the epoch, or 0 until then.
    """

    def __init__(
        self,
        connection: BeamConnection,
        telemetry: Telemetry,
        receiver: EventReceiver,
        progress: Progress,
        on_note: Callable[[Term], None],
        on_failure: Callable[[BeamError], None],
    ) -> None:
        self.stopped_at_ns: int = 0
        self._connection = connection
        self._telemetry = telemetry
        self._receiver = receiver
        self._progress = progress
        self._on_note = on_note
        self._on_failure = on_failure
        self._tap_module = ""
        self._pid: Term = None
        # What has been handled since credit was last granted.
        self._handled_events = 0
        self._handled_bytes = 0
        self._reported_unexported = 0
        self._stop_confirmed = anyio.Event()
        self._was_killed = False

    @property
    def creation(self) -> int | None:
        """The node's creation number, which changes when it restarts, or None before `start`."""
        return self._pid.creation if isinstance(self._pid, Pid) else None

    async def start(
        self, tap_module: str, plan: Plan, credit: int, exporter: ExporterRole | None
    ) -> None:
        """Start the relay on the node, and report the events that earlier observers have lost.

        Raises:
            ObservedError: The exporter is on standby, and another one is observing the node.
            ObserveError: The relay failed to start.
        """
        connection = self._connection
        self._tap_module = tap_module
        relay_id = next(_relay_ids)
        connection.taps[relay_id] = self._receive
        is_reconnect = self._progress.handled > 0
        reply_to = connection.address, relay_id, connection.relay_name
        role = ABSENT if exporter is None else tuple(exporter)
        instructions = [instruction.to_term() for instruction in plan.instructions]
        events = plan.span_rules.add_to(instructions, may_hold=True)
        match await connection.call(tap_module, "start", *reply_to, events, credit, role):
            case ("ok", pid, int(unhandled), int(unexported)):
                self._pid = pid
                self._reported_unexported = unhandled + unexported
                # After a reconnect, this process still has the unexported events.
                missed = unhandled if is_reconnect else unhandled + unexported
                if missed:
                    self._report_loss("missed", missed)
                    self._progress.handled += missed
            case ("error", "observed") if exporter is not None:
                del connection.taps[relay_id]
                # The other exporter isn't listed while `telemetry` is restarting on the node.
                others = "; ".join(await self.other_exporters()) or "another exporter"
                raise ObservedError(f"{connection.peer} is observed by {others}")
            case ("error", reason):
                del connection.taps[relay_id]
                raise ObserveError(
                    f"cannot observe {connection.peer}: {describe_start_failure(reason)}"
                )
        await connection.monitor(self._pid, self._on_exit)
        await self._grant_credit()

    async def stop(self) -> None:
        """Stop the relay, and wait briefly for the events that it still has."""
        self.stopped_at_ns = time_ns()
        with (
            anyio.move_on_after(_STOP_TIMEOUT_S, shield=True),
            suppress(UnreachableError, RemoteCallError),
        ):
            if self._was_killed:
                # Otherwise, its handler would stay attached until it runs out of credit.
                await self._connection.call(self._tap_module, "sweep")
            else:
                await self._connection.send(self._pid, Atom("stop"))
                await self._stop_confirmed.wait()

    async def other_exporters(self) -> list[str]:
        """Return the label of each other exporter that observes the node."""
        exporters = await self._connection.call(self._tap_module, "exporters")
        assert isinstance(exporters, list)
        return [label.decode() for pid, label in exporters if pid != self._pid]

    async def find_exited(self, pids: list[bytes]) -> list[bytes]:
        """Return those of the node's processes that have exited."""
        if not pids:
            return []
        exited = await self._connection.call(self._tap_module, "dead", pids)
        assert isinstance(exited, list)
        return exited

    async def _receive(self, total_dropped: int, message: Term) -> None:
        if dropped := self._receiver.update_dropped(total_dropped):
            self._report_loss("dropped", dropped)
            self._progress.handled += dropped
        match message:
            case "stopped":
                self._stop_confirmed.set()
            case ("notes", list() as notes):
                for note in notes:
                    self._on_note(note)
            case list():
                self._handle_batch(message)
                await self._grant_credit()

    def _handle_batch(self, encoded_events: list[bytes]) -> None:
        unreadable_before = self._receiver.counts["unreadable"]
        for encoded_event in encoded_events:
            self._receiver.receive(encoded_event)
        if unreadable := self._receiver.counts["unreadable"] - unreadable_before:
            self._report_loss("unreadable", unreadable)
        self._progress.handled += len(encoded_events)
        self._handled_events += len(encoded_events)
        self._handled_bytes += sum(map(len, encoded_events))

    async def _grant_credit(self) -> None:
        """Grant credit for the handled events, and report how many are not exported yet."""
        if self._pid is None:
            return  # a batch has overtaken the reply to `start`, which grants the credit
        unexported = self._progress.handled - self._progress.exported()
        if not self._handled_events and unexported == self._reported_unexported:
            return
        message = Atom("credit"), self._handled_events, self._handled_bytes, unexported
        self._handled_events = 0
        self._handled_bytes = 0
        self._reported_unexported = unexported
        await self._connection.send(self._pid, message)

    def _report_loss(self, kind: str, event_count: int) -> None:
        metadata = {"node": self._connection.peer}
        self._telemetry.execute(f"beam.events.{kind}", {"events": event_count}, metadata)

    def _on_exit(self, reason: Term) -> None:
        if not self._stop_confirmed.is_set():
            self._was_killed = True
            text = format_term(reason, limit=200)
            self._on_failure(ObserveError(f"the relay on {self._connection.peer} exited: {text}"))


def describe_start_failure(reason: Term) -> str:
    """Describe why the relay failed to start on a node."""
    match reason:
        case "no_telemetry":
            return "it does not have the `telemetry` library"
        case "observed":
            return "a member with the same name is already observing it"
        case "telemetry_not_started":
            return "its `telemetry` application is not started"
        case _:
            return format_term(reason, limit=300)
