# SPDX-License-Identifier: Apache-2.0
"""The protocol between gateways: peer discovery, liveness and messages.

The cluster may have other members too; a member counts as a gateway once it sends `hello`. Each
message is a JSON binary, sent with acknowledgment to the registered name `heliograph_gateway`. Its
`kind` is one of the following. Unknown kinds, which later versions may add, are ignored.

- `hello`: announces a gateway, and later that it is stopping.
- `file`: the sender's device identities, sent before `hello`.
- `polls`: the devices that the sender polls.
- `alarm`: an alarm was raised or cleared.
- `doubt`: asks whether an alarm is still raised.
- `reminder`: an alarm is still raised.
- `set_point`: a written value and its lease.
- `clock`: sent periodically, so that the delay of a `set_point` can be measured.
- `look`: requests the recipient's device values, for the web page.
- `shown` and `traffic`: the responses to `look`.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from heliograph._util.files.problems import FileProblem
from heliograph.apps.gateway._alarms import Alarm
from heliograph.apps.gateway._cluster.device_assignment import (
    DeviceIdentity,
    File,
    differing_devices,
)
from heliograph.apps.gateway._cluster.message_delays import MessageDelays
from heliograph.apps.gateway._config.alarm_limits import to_finite_float
from heliograph.apps.gateway._config.gateway_config import Cluster
from heliograph.catalog import ConfigError
from heliograph.partisan import (
    Admission,
    ChangesDroppedError,
    DecodeError,
    JoinError,
    Node,
    NodeClosedError,
    NotConnectedError,
    ProtocolConfig,
    QueueFullError,
    StateError,
    Tls,
    UnknownNodeError,
)
from heliograph.partisan._transport.statefile import StateFile
lazy from heliograph.apps.gateway._writes.set_points import SetPoints
lazy from heliograph.apps.gateway._writes.write_state import SetPoint

INBOX: Final = "heliograph_gateway"
"""The inbox for messages between gateways."""

_SECOND_NS: Final = 1_000_000_000
# These heartbeat settings detect a peer that lost power within four seconds. The defaults, which
# match Erlang's Partisan, take more than a minute.
_PROTOCOL: Final = ProtocolConfig(
    gossip_interval=2 * _SECOND_NS,
    connection_interval=_SECOND_NS // 4,
    idle_timeout=_SECOND_NS,
    ping_timeout=_SECOND_NS,
    ping_attempts=3,
    backoff_limit=_SECOND_NS // 2,
)
# About 100 times the size of a typical message.
_MAX_MESSAGE_BYTES: Final = 64 * 1024
# Keeps a message below the maximum size.
_MAX_NAMES_PER_MESSAGE: Final = 200
# Bounds the memory that a peer can consume. Chosen to exceed any real fleet.
_MAX_PEER_DEVICES: Final = 20_000
# Bounds the memory that a peer can consume. Chosen to exceed what a gateway actually sends.
_MAX_TRAFFIC_ROWS: Final = 1000
_JOIN_TIMEOUT_S: Final = 2.0
_JOIN_INTERVAL_S: Final = 1.0

# The first byte of Erlang's External Term Format, in which the membership is saved.
_ETF_VERSION_TAG: Final = b"\x83"

_log: Final = logging.getLogger("heliograph.gateway")


def make_node(cluster: Cluster) -> Node:
    """Create a gateway's cluster node."""
    tls = None
    if cluster.tls is not None:
        tls = Tls(
            cluster.tls["certificate"],
            cluster.tls["ca_file"],
            cluster.tls.get("key"),
            bind_names=cluster.bind_names,
        )
    return Node(
        cluster.name,
        listen=cluster.listen,
        advertise=cluster.advertise,
        secret=cluster.secret,
        tls=tls,
        admission=Admission(networks=cluster.allow or None),
        state=cluster.state,
        protocol=_PROTOCOL,
        trace=True,
    )


def check_membership(path: Path) -> None:
    """Move a membership file aside if it was only partly written, as after a power failure.

    Raises:
        ConfigError: The file contains unrelated data, which must not be overwritten.
    """
    try:
        StateFile(path).load()
    except (DecodeError, StateError) as error:
        if is_unrelated_file(path):
            message = f"{path} is not a membership file: {error}"
            raise ConfigError([FileProblem(message, None, "remove it to start over")]) from error
        backup = path.replace(path.with_name(f"{path.name}.damaged"))
        text = "%s is damaged; resetting the membership and keeping the damaged file as %s"
        _log.warning(text, path, backup)


def is_unrelated_file(path: Path) -> bool:
    """Return whether an invalid membership file holds other data, rather than being damaged."""
    with path.open("rb") as file:
        start = file.read(64)
    return bool(start.strip(b"\0")) and not start.startswith(_ETF_VERSION_TAG)


class Peers:
    """This gateway's view of the other gateways.

    Args:
        node: This gateway's node. The caller starts it.
        seeds: The addresses of the gateways to join, by name. Joining is retried indefinitely.
        changed: Called when a gateway joins, leaves or reloads its file.
        on_polls_reported: Called when a gateway reports which devices it polls.
        on_difference: Called with the name of a gateway whose file differs; see `differences`.
        on_alarm: Called with an alarm that another gateway raised or cleared.
        initial_alarms: Returns the alarms to send to a new gateway.
        answer_query: Returns the reply to another gateway's alarm query, or None for no reply.
        on_reminder: Called with an alarm that another gateway reports as still raised.
        file: Returns this gateway's device identities.
        set_points: The set points, which are sent to new gateways and updated by their messages.

    Attributes:
        differences: The devices that each gateway configures differently. Entries outlive their
            gateway, because they explain why its devices did not fail over.
        files: Each gateway's device identities. Entries outlive their gateway, so that a failover
            never reads a different physical device under the same name.
        polled: The devices that each gateway reports polling.
        stopping: The gateways, possibly including this one, that will take over no more devices.
        handshake_done: Set once all cluster members have sent `hello`, or at startup if there are
            no seeds.
        seed_errors: The error for each seed that could not be joined, by name and address.
        describe_local_devices: Describes the locally polled devices for other gateways' pages. The
            devices named in its argument include all of their values.
        remote_devices: Each gateway's device descriptions by device name, with their arrival time
            in seconds on the monotonic clock.
        local_numbers: Returns a local device's current numbers, for other gateways' charts.
        local_traffic: Returns this gateway's traffic rows, for other gateways' pages.
        on_remote_traffic: Called with another gateway's name and its traffic rows.
        on_down: Called with the name of a gateway that is gone, and the devices that it polled.
    """

    handshake_done: asyncio.Event
    seed_errors: dict[str, Exception]

    def __init__(
        self,
        node: Node,
        seeds: Mapping[str, str],
        *,
        changed: Callable[[], object],
        on_polls_reported: Callable[[], object] = lambda: None,
        on_difference: Callable[[str], object],
        on_alarm: Callable[[Alarm], object],
        initial_alarms: Callable[[], Iterable[Alarm]],
        answer_query: Callable[[Alarm], Alarm | None] = lambda _: None,
        on_reminder: Callable[[Alarm], object] = lambda _: None,
        file: Callable[[], File] = dict,
        set_points: SetPoints | None = None,
    ) -> None:
        self.differences: dict[str, list[str]] = {}
        self.files: dict[str, File] = {}
        self.polled: dict[str, frozenset[str]] = {}
        self._file = file
        self._answer_query = answer_query
        self._set_points = set_points
        self.describe_local_devices: Callable[[Collection[str]], Iterable[dict[str, Any]]] = (
            lambda _: ()
        )
        self.remote_devices: dict[str, dict[str, tuple[dict[str, Any], float]]] = {}
        self.local_numbers: Callable[[str], Mapping[str, float]] = lambda _: {}
        self.local_traffic: Callable[[], Iterable[dict[str, Any]]] = list
        self.on_remote_traffic: Callable[[str, list[dict[str, Any]]], object] = (
            lambda _name, _rows: None
        )
        self.on_down: Callable[[str, frozenset[str]], object] = lambda _name, _devices: None
        self._partial_rows: dict[str, list[dict[str, Any]]] = {}
        """The traffic rows received so far from each gateway's multipart message."""
        self._polls: frozenset[str] = frozenset()
        self._partial_polls: dict[str, frozenset[str]] = {}
        """The polled devices received so far from each gateway's multipart message."""
        self.living: set[str] = set()
        self._delays: dict[str, MessageDelays] = {}
        """By the name of a living gateway."""
        self.stopping: set[str] = set()
        self.handshake_done = asyncio.Event()
        self.seed_errors = {}
        self._node = node
        self._seeds = {name: address for name, address in seeds.items() if name != node.name}
        self._changed = changed
        self._on_polls_reported = on_polls_reported
        self._on_difference = on_difference
        self._on_alarm = on_alarm
        self._on_reminder = on_reminder
        self._initial_alarms = initial_alarms
        # Each gateway's device identities at the time of the last rebalance.
        self._rebalanced_files: dict[str, File | None] = {}
        # Both are registered before the node starts, so that no message or change is missed.
        self._inbox = node.register(INBOX)
        self._changes = node.changes()

    async def run(self) -> None:
        """Join the cluster and process messages until canceled."""
        if not self._seeds:
            self.handshake_done.set()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_membership())
            tasks.create_task(self._receive())
            for name, address in self._seeds.items():
                tasks.create_task(self._join(name, address))

    def announce(self) -> None:
        """Send this gateway's device identities to the others after a reload.

        This also discards the files of stopped gateways, on the assumption that an operator who
        reloads has reviewed the fleet.
        """
        for by_gateway in (self.files, self.differences):
            for name in by_gateway.keys() - self.living:
                del by_gateway[name]
        for name in sorted(self.living):
            self._send_hello(name, request_reply=True)  # the reply is compared with the new file

    def announce_stop(self) -> None:
        """Notify the other gateways that they can't leave their leases to this one."""
        self.stopping.add(self._node.name)
        for name in sorted(self.living):
            self._send_hello(name, request_reply=False)

    def broadcast(self, alarm: Alarm) -> None:
        """Send an alarm to the other gateways."""
        for name in sorted(self.living):
            self._send(name, {"kind": "alarm", **alarm.message()})

    def share(self, point: SetPoint) -> None:
        """Send a set point to the other gateways, since one of them may take over the device."""
        for name in sorted(self.living):
            self._send(name, {"kind": "set_point", **point.to_message()})

    def send_clock(self) -> None:
        """Let the other gateways sample this one's clock. Call every five seconds."""
        for name in sorted(self.living):
            self._send(name, {"kind": "clock"})

    def query_alarms(self, alarms: Iterable[Alarm]) -> None:
        """Ask the gateways that poll the affected devices whether these alarms are still raised."""
        for alarm in alarms:
            for name, polled in self.polled.items():
                if alarm.device in polled:
                    self._send(name, {"kind": "doubt", **alarm.message()})

    def remind(self, alarms: Iterable[Alarm]) -> None:
        """Notify the other gateways that these alarms are still raised.

        A gateway may have missed one that predates a restart, or whose device it did not yet have.
        """
        for alarm in alarms:
            for name in sorted(self.living):
                self._send(name, {"kind": "reminder", **alarm.message()})

    def polls(self, devices: Collection[str]) -> None:
        """Send the list of locally polled devices to the other gateways."""
        self._polls = frozenset(devices)
        for name in sorted(self.living):
            self._send_polls(name)

    def request_page_data(self, detailed: Collection[str], *, numbers: bool = False) -> None:
        """Request each device's first few values from the other gateways, and all for `detailed`.

        If `numbers` is true, each device also includes all of its numeric values. The responses
        are stored in `remote_devices`, after which `on_remote_traffic` is called with each
        gateway's traffic.
        """
        for name in sorted(self.living):
            self._send(name, {"kind": "look", "whole": [*detailed], "numbers": numbers})

    def _send_page_data(self, name: str, detailed: Collection[str], *, numbers: bool) -> None:
        """Respond to `request_page_data` with the local devices and this gateway's traffic."""
        devices = self.describe_local_devices(detailed)
        if numbers:
            devices = [
                {**device, "numbers": self.local_numbers(device["name"])} for device in devices
            ]
        for part in _split_into_batches(devices):
            self._send(name, {"kind": "shown", "devices": part})
        parts = [*_split_into_batches(self.local_traffic())]
        for index, part in enumerate(parts):
            last = index == len(parts) - 1
            self._send(name, {"kind": "traffic", "rows": part, "more": index > 0, "last": last})

    def _on_traffic(self, source: str, message: dict[str, Any]) -> None:
        before = self._partial_rows.pop(source, [])
        rows = [*(before if message["more"] else ()), *message["rows"]]
        if len(rows) > _MAX_TRAFFIC_ROWS:
            raise ValueError(f"traffic of more than {_MAX_TRAFFIC_ROWS} rows")
        if message["last"]:
            self.on_remote_traffic(source, rows)
        else:
            self._partial_rows[source] = rows

    def _on_remote_devices(self, source: str, devices: Iterable[dict[str, Any]]) -> None:
        now = time.monotonic()
        descriptions = dict(self.remote_devices.get(source, {}))
        for device in map(_validate_description, devices):
            descriptions[device["name"]] = (device, now)
        # Ignoring unconfigured devices keeps a peer from exhausting memory.
        configured = self._file()
        self.remote_devices[source] = {
            name: description for name, description in descriptions.items() if name in configured
        }

    def _send_polls(self, name: str) -> None:
        devices = sorted(self._polls)
        for first in range(0, len(devices) or 1, _MAX_NAMES_PER_MESSAGE):
            part = devices[first : first + _MAX_NAMES_PER_MESSAGE]
            last = first + _MAX_NAMES_PER_MESSAGE >= len(devices)
            message = {"kind": "polls", "devices": part, "more": first > 0, "last": last}
            self._send(name, message)

    # -- Membership -------------------------------------------------------------------------------

    def _describe_seed(self, name: str) -> str:
        return f"{name} at {self._seeds[name]}"

    async def _join(self, name: str, address: str) -> None:
        about = self._describe_seed(name)
        while True:
            try:
                await self._node.join(name, address, timeout=_JOIN_TIMEOUT_S)
            except JoinError as error:
                self.seed_errors[about] = error
            else:
                self.seed_errors.pop(about, None)
            # Joining an existing member is a no-op, so this only dials seeds that were removed.
            await asyncio.sleep(_JOIN_INTERVAL_S)

    async def _watch_membership(self) -> None:
        while True:
            self._synchronize_members()
            try:
                async for change in self._changes:
                    if change.kind == "up":
                        self._send_hello(change.node, request_reply=True)
                    elif change.kind in {"down", "leave"} and change.node in self.living:
                        self._on_down(change.node)
            except ChangesDroppedError:
                _log.warning("missed membership changes; resynchronizing with the other gateways")
            else:
                return

    def _synchronize_members(self) -> None:
        """Act on the current membership, without relying on the changes that led to it."""
        states = {member.name: member.state for member in self._node.members()}
        for name in sorted(self.living):
            if states.get(name, "down") == "down":
                self._on_down(name)
        for name, state in states.items():
            if state == "up":
                self._send_hello(name, request_reply=True)
        for name in sorted(self.living):  # it may have restarted unnoticed
            self._send_alarms_and_set_points(name)

    def _on_down(self, name: str) -> None:
        self.living.discard(name)
        self.stopping.discard(name)
        self._delays.pop(name, None)
        self.on_down(name, self.polled.pop(name, frozenset()))
        self.remote_devices.pop(name, None)
        self._partial_polls.pop(name, None)
        self._partial_rows.pop(name, None)
        self._changed()

    def _send_alarms_and_set_points(self, name: str) -> None:
        for alarm in self._initial_alarms():
            self._send(name, {"kind": "alarm", **alarm.message()})
        for point in self._set_points or ():
            self._send(name, {"kind": "set_point", **point.to_message()})

    def _on_hello(self, name: str) -> None:
        if name not in self.living:
            self.living.add(name)
            self._delays[name] = MessageDelays()
            if name in self._seeds:  # it may have connected before the next attempt to join it
                self.seed_errors.pop(self._describe_seed(name), None)
            self._send_alarms_and_set_points(name)
            self._rebalanced_files.pop(name, None)
        file = self.files.get(name)
        if name not in self._rebalanced_files or self._rebalanced_files[name] != file:
            self._rebalanced_files[name] = file
            self._changed()
        self._compare_files(name)
        members = {member.name for member in self._node.members()} - {self._node.name}
        if members <= self.living:
            self.handshake_done.set()

    def _compare_files(self, name: str) -> None:
        """Compare another gateway's file with the local one, and report each difference once."""
        devices = differing_devices(self._file(), self.files[name]) if name in self.files else []
        if not devices:
            self.differences.pop(name, None)
        elif self.differences.get(name) != devices:
            self.differences[name] = devices
            self._on_difference(name)

    # -- Messages ---------------------------------------------------------------------------------

    def _send_hello(self, name: str, *, request_reply: bool) -> None:
        # Send the file and the polled devices first, because `hello` makes this gateway count as
        # live. The recipient then rebalances using both files, and skips devices still polled here.
        devices = sorted(self._file().items())
        for first in range(0, len(devices) or 1, _MAX_NAMES_PER_MESSAGE):
            part = dict(devices[first : first + _MAX_NAMES_PER_MESSAGE])
            self._send(name, {"kind": "file", "devices": part, "more": first > 0})
        self._send_polls(name)
        stopping = self._node.name in self.stopping
        self._send(name, {"kind": "hello", "answer": request_reply, "stopping": stopping})

    def _send(self, name: str, message: dict[str, Any]) -> None:
        envelope = {"from": self._node.name, "monotonic": time.monotonic()}
        data = json.dumps(message | envelope).encode()
        with suppress(UnknownNodeError, NotConnectedError, NodeClosedError, QueueFullError):
            if not self._node.try_send(name, INBOX, data, ack=True):
                _log.warning("the send queue for %s is full; dropped: %s", name, message)

    async def _receive(self) -> None:
        async for data in self._inbox:
            try:
                if len(data) > _MAX_MESSAGE_BYTES:
                    raise ValueError(f"{len(data)} bytes")
                message = json.loads(data)
                self._handle(message, str(message["from"]))
            # Any cluster member can send arbitrary data to this inbox.
            except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
                _log.warning("dropped an invalid message to %s: %r", INBOX, error)

    def _handle(self, message: dict[str, Any], source: str) -> None:
        states = {member.name: member.state for member in self._node.members()}
        if source not in states:
            raise ValueError(f"sender {source[:80]!r} is not a member")
        match message["kind"]:
            case "hello" | "polls" if states[source] == "down":
                # No `down` event would follow, so the sender's devices would never fail over.
                # Both messages are requested again when it comes up.
                pass
            case "file":
                self._on_file(source, message)
            case "hello":
                if message["stopping"]:
                    self.stopping.add(source)
                else:
                    self.stopping.discard(source)
                # Reply first, because set points that precede `hello` count as delayed.
                if message["answer"]:
                    self._send_hello(source, request_reply=False)
                self._on_hello(source)
                self._sample_clock(source, message)
            case "clock":
                self._sample_clock(source, message)
            case "alarm":
                self._on_alarm(Alarm.parse(message))
            case "reminder":
                self._on_reminder(Alarm.parse(message))
            case "doubt":
                if (reply := self._answer_query(Alarm.parse(message))) is not None:
                    self._send(source, {"kind": "alarm", **reply.message()})
            case "look":
                detailed = {*map(str, message["whole"])}
                self._send_page_data(source, detailed, numbers=bool(message["numbers"]))
            case "shown":
                self._on_remote_devices(source, message["devices"])
            case "traffic":
                self._on_traffic(source, message)
            case "set_point" if source not in self.living and source not in self.files:
                # It was queued before this gateway started, and the clock may not be set yet, so
                # its age is unknown. The current record follows `hello`.
                pass
            case "set_point" if self._set_points is not None:
                if (sent_at := self._find_send_time(source, message)) is not None:
                    message["now"] += self._delays[source].measure(sent_at)  # as of its arrival
                # Messages from before a partition are redelivered ahead of `hello`.
                self._set_points.receive(message, delayed=source not in self.living)
            case "polls":
                self._on_polls(source, message)
            case _:  # from a later version
                _log.debug("%s sends %r", source, message["kind"])

    def _find_send_time(self, source: str, message: dict[str, Any]) -> float | None:
        """Return when a living gateway sent a message, which gateways of 0.12.0 omit."""
        return to_finite_float(message.get("monotonic")) if source in self.living else None

    def _sample_clock(self, source: str, message: dict[str, Any]) -> None:
        if (sent_at := self._find_send_time(source, message)) is not None:
            self._delays[source].add_sample(sent_at)

    def _on_file(self, source: str, message: dict[str, Any]) -> None:
        earlier = self.files.get(source, {}) if message["more"] else {}
        received = {
            str(name): DeviceIdentity(*map(str, digests))
            for name, digests in message["devices"].items()
        }
        if len(earlier) + len(received) > _MAX_PEER_DEVICES:
            raise ValueError(f"a file with more than {_MAX_PEER_DEVICES} devices")
        self.files[source] = earlier | received

    def _on_polls(self, source: str, message: dict[str, Any]) -> None:
        polled = frozenset(map(str, message["devices"]))
        if message["more"]:
            polled |= self._partial_polls.get(source, frozenset())
        self._partial_polls[source] = polled
        if len(polled) > _MAX_PEER_DEVICES:
            raise ValueError(f"a gateway that polls more than {_MAX_PEER_DEVICES} devices")
        if message["last"]:
            self.polled[source] = polled
            self._on_polls_reported()


def _split_into_batches(rows: Iterable[dict[str, Any]]) -> Iterator[list[dict[str, Any]]]:
    """Split rows into batches of up to half the maximum message size."""
    part: list[dict[str, Any]] = []
    size = 0
    for row in rows:
        length = len(json.dumps(row))
        if part and size + length > _MAX_MESSAGE_BYTES // 2:
            yield part
            part = []
            size = 0
        part.append(row)
        size += length
    yield part


def _validate_description(device: dict[str, Any]) -> dict[str, Any]:
    """Validate the parts of a peer's device description that the web page relies on."""
    rows = device["values"]
    texts = [device["name"], device["state"]]
    texts += [row[key] for row in rows for key in ("name", "unit")]
    numbers = [device.get(key, 0) for key in ("age", "requests", "failed", "busy", "since")]
    numbers += [device.get("p95") or 0, device.get("counted", 0)]
    is_valid = (
        all(isinstance(row["value"], float | int | str | None) for row in rows)
        and all(isinstance(number, float | int) for number in numbers)
        and all(isinstance(text, str) for text in texts)
        and isinstance(device.get("numbers", {}), dict)
    )
    if not is_valid:
        raise ValueError(f"invalid device description: {str(device)[:200]}")
    return device
