# SPDX-License-Identifier: Apache-2.0
"""Publishes the values of a gateway's devices to an MQTT broker.

The topics below the configured `topic` prefix are:

- `DEVICE/state` (retained): the current values.
- `DEVICE/status` (retained): whether the device responds.
- `gateways/NAME/status` (retained): whether the gateway is online.
- `DEVICE/missed`: readings that were buffered while the broker was unreachable.
- `DEVICE/VALUE/set`: accepts a value to write to the device, if `mqtt.writes` allows it.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from heliograph import modboss
from heliograph._util.backoff import exponential_backoff
from heliograph.apps.gateway._config.gateway_config import GatewayConfig, Mqtt
from heliograph.apps.gateway._devices.readings import DeviceReading
from heliograph.apps.gateway._exception_codes import (
    GATEWAY_PATH_UNAVAILABLE,
    ILLEGAL_FUNCTION,
    RefusedError,
)
from heliograph.apps.gateway._fault_isolation import FaultIsolator
from heliograph.apps.gateway._mqtt.broker_connection import BrokerConnection, Message
from heliograph.apps.gateway._mqtt.buffer_directory import buffer_directory
from heliograph.apps.gateway._mqtt.client_id import load_client_id
from heliograph.apps.gateway._mqtt.device_topics import DeviceTopics
from heliograph.apps.gateway._mqtt.discovery import Discovery
from heliograph.apps.gateway._mqtt.held_commands import Command, HeldCommands
from heliograph.apps.gateway._mqtt.home_assistant import DISCOVERY_TOPICS
from heliograph.apps.gateway._mqtt.latest_values import DeviceValues
from heliograph.apps.gateway._mqtt.missed_hours import MissedHours
from heliograph.apps.gateway._mqtt.offline_buffer import OfflineBuffer, Reading
lazy from heliograph.apps.gateway._writes.set_points import SetPoints

_INITIAL_BACKOFF_S: Final = 1.0
_MAX_BACKOFF_S: Final = 30.0
"""The reconnect delay doubles from the initial value up to this one."""
_STABLE_AFTER_S: Final = 90.0
"""How long a connection must last to count as stable. A broker that drops it every minute then
causes only one log line."""
_MAX_REPLAY_IN_FLIGHT: Final = 100
"""The maximum number of unacknowledged buffered readings, so that live ones are not delayed."""
_REPLAY_DELAY_S: Final = 5.0
"""How long subscribers get to reconnect before the replay starts, since they would miss it."""
_PEER_WRITE_TIMEOUT_S: Final = 6.0
"""How long a peer gets to handle a command. It outlasts the detection of a dead peer."""
_MAX_LISTED_TOPICS: Final = 3
_WRITER: Final = "a client of the broker"
_DISCOVERY_DELAY_S: Final = 2.0
"""How long discovery waits after a device's first value for its other groups, so that Home
Assistant receives one discovery message instead of several."""


def topics(config: GatewayConfig, settings: Mqtt) -> list[str]:
    """Return the topics to subscribe to. Without `writes`, commands are received to be logged."""
    subscriptions = list(_commands_by_topic(config, settings))
    if settings.home_assistant:
        subscriptions.append(DISCOVERY_TOPICS)
    return subscriptions


def _commands_by_topic(config: GatewayConfig, settings: Mqtt) -> dict[str, tuple[str, str]]:
    """Return the names of the device and the mapping that each command topic writes to."""
    return {
        f"{settings.topic}/{device.name}/{mapping}/set": (device.name, mapping)
        for device in config.devices.values()
        for mapping in (*device.writes, *device.disabled_rules)
    }


class Publisher:
    """Publishes readings, and reconnects with exponential backoff if the broker is unreachable.

    Args:
        settings: The `mqtt` section of the gateway file.
        config: Returns the current configuration.
        set_points: Performs writes to devices.
        mappings: Returns a device's mappings by name. The result is empty until they are known.
        republish: Called with the names of a device and a mapping, to request that value's next
            reading even if it is unchanged.
        poller_of: Returns the gateway that polls a device, or None during a handover.
    """

    def __init__(
        self,
        settings: Mqtt,
        config: Callable[[], GatewayConfig],
        set_points: SetPoints,
        mappings: Callable[[str], Mapping[str, modboss.Mapping]],
        republish: Callable[[str, str], object] = lambda _device, _mapping: None,
        poller_of: Callable[[str], str | None] = lambda _device: None,
    ) -> None:
        self.sent: int = 0
        """The number of readings that have been sent to the broker."""
        self._failure: Exception | None = None
        self._faults = FaultIsolator()
        self._settings = settings
        self._config = config
        self._set_points = set_points
        self._mappings = mappings
        self._request_reading = republish
        self._poller_of = poller_of
        self._name = load_client_id(settings.name_file, config().name)
        gateway_name = self._name if config().cluster is None else config().name
        self._status_topic = f"{settings.topic}/gateways/{gateway_name}/status"
        self._latest: dict[str, DeviceValues] = {}
        self._offline_buffer = OfflineBuffer(config().disk_buffer, buffer_directory(config()))
        self._discovery: Discovery | None = None
        if settings.home_assistant:
            self._discovery = Discovery(
                settings, config, self._name, self._status_topic, self._latest, mappings
            )
        self._missed_hours: MissedHours | None = None
        if self._discovery is not None and settings.url is not None and settings.token is not None:
            self._missed_hours = MissedHours(
                settings.url, settings.token, settings.hours_file, self._discovery.totals
            )
        self._connection: BrokerConnection | None = None
        self._online: dict[str, bool] = {}
        """Whether each device's status topic currently reports `online`."""
        self._retained: set[str] = set()
        """The devices for which this gateway has published retained messages."""
        self._device_topics = DeviceTopics(settings.name_file.with_suffix(".topics"))
        self._device_topics.configure(settings.topic, config().devices.values())
        self._announced_counts: dict[str, int] = {}
        """The number of values of each device that have been announced to Home Assistant."""
        self._commands = _commands_by_topic(config(), settings)
        """This includes rules that a reload has removed, so that such writes are reported."""
        self._held_commands = HeldCommands()
        self._connection_tasks: set[asyncio.Task[None]] = set()
        """The tasks that are canceled when the connection closes."""
        self._background_tasks: set[asyncio.Task[None]] = set()
        """The tasks that outlive a connection. A write must not be interrupted halfway."""

    @property
    def failure(self) -> Exception | None:
        """The connection error, or None while connected or before the first attempt fails."""
        return self._failure if self._connection is None else None

    @property
    def missed(self) -> OfflineBuffer:
        """The readings that are buffered for the broker."""
        return self._offline_buffer

    def take(self, reading: DeviceReading) -> None:
        """Publish a reading, or buffer it until the broker is reachable."""
        device_values = self._latest.setdefault(reading.device, DeviceValues())
        device_values.take(reading)
        message = device_values.message()
        if not device_values.values:
            # The device has not responded yet, so only its status is published.
            self._publish_state(reading.device, None)
        elif self._connection is None:
            self._offline_buffer.add(reading.device, message)
        else:
            self.sent += 1
            self._publish_state(reading.device, (reading.device, message))

    def take_device(self, device: str) -> None:
        """Write the commands that arrived during a device's handover, ahead of any later ones."""
        for command in self._held_commands.pop(self._config().devices[device], self._set_points):
            _start_task(self._write(command), self._background_tasks)

    def release_device(self, device: str) -> None:
        """Discard the state of a device that this gateway no longer polls."""
        self._latest.pop(device, None)
        self._online.pop(device, None)
        self._announced_counts.pop(device, None)

    def reclaim(self, devices: Iterable[str]) -> None:
        """Republish devices that a peer may have polled too, during a stall or a partition.

        The broker would otherwise retain that peer's status and discovery messages, and the
        devices would become unavailable in Home Assistant when the peer stops.
        """
        for device in devices:
            _start_task(self._restore(device), self._connection_tasks)

    def claimed_by_peers(self) -> list[str]:
        """Return the local devices whose Home Assistant entities depend on another gateway."""
        return [] if self._discovery is None else self._discovery.claimed_by_peers()

    def failures(self) -> dict[str, Exception]:
        """Return the current errors, keyed by the affected address."""
        errors: dict[str, Exception] = {}
        broker = f"{self._settings.host}:{self._settings.port}"
        if self._failure is not None:
            # The separate key makes a rejected login appear in the log even during an outage.
            login_rejected = isinstance(self._failure, PermissionError)
            errors[f"login at {broker}" if login_rejected else broker] = self._failure
        if self._connection is not None and self._connection.refused:
            errors[f"subscriptions at {broker}"] = rejected_subscriptions_error(self._connection)
        if self._discovery is not None and (failure := self._discovery.failure()) is not None:
            errors[f"Home Assistant at {broker}"] = failure
        if self._missed_hours is not None and self._missed_hours.failure is not None:
            errors[str(self._settings.url)] = self._missed_hours.failure
        return errors

    async def run(self) -> None:
        """Publish until canceled."""
        retries = 0
        _start_task(self._offline_buffer.hold_lock(), self._background_tasks)
        if self._missed_hours is not None:
            _start_task(self._missed_hours.run(), self._background_tasks)
        try:
            while True:
                started_at = time.monotonic()
                try:
                    await self._connect_and_publish()
                except (OSError, ValueError) as error:
                    self._failure = error
                except Exception as error:  # noqa: BLE001 - polling must continue without MQTT
                    self._faults.log(self._config().name, "mqtt", error)
                    self._failure = error
                if time.monotonic() - started_at > _STABLE_AFTER_S:
                    retries = 0
                await asyncio.sleep(
                    exponential_backoff(_INITIAL_BACKOFF_S, retries, _MAX_BACKOFF_S)
                )
                retries += 1
        finally:
            self._offline_buffer.save()
            for task in self._background_tasks:
                task.cancel()

    async def _connect_and_publish(self) -> None:
        """Connect, and publish until the connection closes."""
        client_id = f"heliograph-{self._name}"
        connection = BrokerConnection(
            self._settings, client_id, self._status_topic, self._on_message
        )
        try:
            await connection.open(())
            # Only look the topics up now, because a reload may have added some in the meantime.
            connection.subscribe(topics(self._config(), self._settings))
            self._online.clear()
            self._announced_counts.clear()
            self._connection = connection
            if self._discovery is not None:
                self._discovery.connected(connection)
            else:  # a reload may have removed devices during the outage
                self._clear_removed_devices(connection, set())
            for device in self._latest:  # the broker may have lost its retained messages
                self._republish(device)
            _start_task(self._replay_buffer(connection), self._connection_tasks)
            _start_task(self._device_topics.clear_removed(connection), self._connection_tasks)
            if self._failure is not None:
                await self._wait_until_stable(connection, self._failure)
            raise ConnectionError(await connection.ended())
        except asyncio.CancelledError:
            self._mark_devices_offline()
            raise
        finally:
            self._connection = None
            if self._discovery is not None:
                self._discovery.disconnected()
            for task in self._connection_tasks:
                task.cancel()
            try:
                await connection.close()
            finally:
                for reading in connection.unacknowledged_readings():
                    self._offline_buffer.add(*reading)

    def _mark_devices_offline(self) -> None:
        """At shutdown, replace `online`, since the gateway may never start again.

        In a cluster, a peer takes over the status. With discovery, the next start clears it.
        """
        if self._connection is None or self._discovery or self._config().cluster:
            return
        for device in self._online:
            topic = f"{self._settings.topic}/{device}/status"
            self._connection.publish(topic, "offline", retain=True)

    async def _wait_until_stable(self, connection: BrokerConnection, failure: Exception) -> None:
        """Keep reporting the previous failure until the new connection has lasted a while."""
        error_type = PermissionError if isinstance(failure, PermissionError) else ConnectionError
        cause = str(failure) or "the broker did not respond in time"
        self._failure = error_type(f"{cause}; reconnected less than {_STABLE_AFTER_S:g} s ago")
        try:
            async with asyncio.timeout(_STABLE_AFTER_S):
                await connection.ended()
        except TimeoutError:
            self._failure = None

    # -- Values -----------------------------------------------------------------------------------

    def _republish(self, device: str) -> None:
        with self._faults.isolate(device, "mqtt"):
            self._publish_state(device, None)

    def _publish_state(self, device: str, reading: Reading | None) -> None:
        connection = self._connection
        device_values = self._latest[device]
        if connection is None:
            return
        topic = f"{self._settings.topic}/{device}"
        self._retained.add(device)
        status_changed = self._online.get(device) is not device_values.is_online
        self._online[device] = device_values.is_online
        # Publish the values before `online` and after `offline`. Otherwise, Home Assistant would
        # briefly show them all as "unknown", which triggers automations.
        if status_changed and not device_values.is_online:
            connection.publish(f"{topic}/status", "offline", retain=True)
        if not device_values.values:
            return  # the device has not responded yet
        message = device_values.message() if reading is None else reading[1]
        connection.publish(f"{topic}/state", json.dumps(message), reading, retain=True)
        if status_changed and device_values.is_online:
            connection.publish(f"{topic}/status", "online", retain=True)
        if self._discovery is not None and self._announced_counts.get(device) != len(
            device_values.latest
        ):
            if device not in self._announced_counts:
                self._discovery.take_over(device)
            self._announced_counts[device] = len(device_values.latest)
            _start_task(self._announce(device, self._discovery), self._connection_tasks)

    async def _announce(self, device: str, discovery: Discovery) -> None:
        """Announce a device, then republish its values, since Home Assistant drops earlier ones."""
        await asyncio.sleep(_DISCOVERY_DELAY_S)
        with self._faults.isolate(device, "Home Assistant discovery"):
            if discovery.describe(device):
                self._republish(device)

    async def _restore(self, device: str) -> None:
        """Republish a device after another gateway has overwritten or cleared its topics."""
        # That gateway's last messages may still be in flight.
        await asyncio.sleep(_DISCOVERY_DELAY_S)
        self._online.pop(device, None)
        self._announced_counts.pop(device, None)
        if device in self._latest:
            self._republish(device)

    async def _replay_buffer(self, connection: BrokerConnection) -> None:
        """Replay the readings that were buffered during an outage, oldest first."""
        await asyncio.sleep(_REPLAY_DELAY_S)
        await self._offline_buffer.prepare_replay(self._config().devices)
        while True:
            path, readings = self._offline_buffer.next()
            if not readings:
                return
            message_ids: list[int] = []
            try:
                for device, reading in readings:
                    topic = f"{self._settings.topic}/{device}/missed"
                    message_ids.append(connection.publish(topic, json.dumps(reading)))
                    recent_ids = message_ids[-2 * _MAX_REPLAY_IN_FLIGHT :]
                    if not await connection.wait_for_acks(recent_ids, _MAX_REPLAY_IN_FLIGHT):
                        return
                if not await connection.wait_for_acks(message_ids):
                    return
            finally:  # the connection may have closed
                self.sent += len(message_ids)
                unacknowledged = [
                    reading
                    for reading, message_id in zip(readings, message_ids, strict=False)
                    if not connection.is_acknowledged(message_id)
                ]
                unsent = readings[len(message_ids) :]
                self._offline_buffer.keep_unacknowledged(path, unacknowledged + unsent)

    # -- Incoming messages ------------------------------------------------------------------------

    def _on_command(self, command: Command) -> None:
        """Write a command, or leave it to the gateway that polls its device."""
        config = self._config()
        poller = self._poller_of(command.device)
        if config.cluster is None or poller == config.name:
            _start_task(self._write(command), self._background_tasks)
            return
        if poller is None:
            self._held_commands.add(command)
        _start_task(self._report_if_unhandled(command, poller), self._background_tasks)

    async def _write(self, command: Command) -> None:
        """Write the value from a command topic to its device, subject to the write rules."""
        device, mapping, text, _ = command
        if not self._settings.writes:
            reason = "MQTT commands are disabled; set `mqtt.writes: true` and restart the gateway"
            error = RefusedError(ILLEGAL_FUNCTION, reason)
            self._set_points.report_rejection(device, mapping, text, _WRITER, error)
            return
        # A rejected write has already been reported as an event.
        with self._faults.isolate(device, "mqtt"), suppress(RefusedError):
            await self._set_points.submit(device, mapping, text, _WRITER)
            self._publish_written(device, mapping)

    async def _report_if_unhandled(self, command: Command, poller: str | None) -> None:
        """Report a command for another gateway's device if a handover may have lost it.

        If `poller` has failed, it may have written the command first, and even a newer value.
        """
        device, mapping, text, arrived_at = command
        await asyncio.sleep(_PEER_WRITE_TIMEOUT_S)
        if poller is not None and poller == self._poller_of(device):
            return
        key = (device, mapping)
        if not any(point.key == key and point.at >= arrived_at for point in self._set_points):
            reason = (
                f"no gateway confirmed the command during a handover of {device}; send it again"
            )
            error = RefusedError(GATEWAY_PATH_UNAVAILABLE, reason)
            self._set_points.report_rejection(device, mapping, text, _WRITER, error)

    def _publish_written(self, device: str, mapping: str) -> None:
        """Publish a written value immediately, because the next reading may be minutes away.

        Otherwise, a switch in Home Assistant would flip back until then. That reading replaces the
        value, since the device may have limited or ignored it.
        """
        device_values = self._latest.get(device)
        if device_values is None or device_values.values.get(mapping) is None:
            return  # no reading would update the value again, or mark it as missing
        for point in self._set_points:
            if (point.device, point.mapping) == (device, mapping):
                if isinstance(device_values.values[mapping], str):
                    has_polled_type = type(point.value) is str
                else:
                    has_polled_type = isinstance(point.value, int | float)
                if has_polled_type:
                    self.take(DeviceReading(device, time.time_ns(), {mapping: point.value}))
                    self._request_reading(device, mapping)

    def _on_message(self, message: Message) -> None:
        if message.topic in self._commands:
            # A retained command is redelivered on every connect, long after it was intended.
            if not message.retained:
                text = message.payload.decode("utf-8", "replace")
                self._on_command(Command(*self._commands[message.topic], text, time.time()))
            return
        self._device_topics.received(message)
        with self._faults.isolate(self._config().name, "Home Assistant discovery"):
            if self._discovery is not None and (device := self._discovery.received(message)):
                _start_task(self._restore(device), self._connection_tasks)

    def reloaded(self) -> None:
        """Apply a reloaded configuration."""
        connection = self._connection
        mqtt = self._config().mqtt
        if mqtt is not None and _account(mqtt) == _account(self._settings):
            self._settings = replace(self._settings, password=mqtt.password)
        self._commands |= _commands_by_topic(self._config(), self._settings)
        self._device_topics.configure(self._settings.topic, self._config().devices.values())
        shared_devices = set[str]()
        if self._discovery is not None:  # first, because Home Assistant can't parse an empty state
            with self._faults.isolate(self._config().name, "Home Assistant discovery"):
                shared_devices = self._discovery.reloaded()
        if connection is not None:
            connection.subscribe(topics(self._config(), self._settings))
            self._clear_removed_devices(connection, shared_devices)
        # Announce again now: a value may have become writable, and the next reading may be far off.
        self._announced_counts.clear()
        for device in self._latest.keys() & self._config().devices.keys():
            self._republish(device)

    def _clear_removed_devices(self, connection: BrokerConnection, shared: set[str]) -> None:
        """Clear the retained messages of removed devices, except those that are `shared`."""
        configured = self._config().devices.keys()
        for device in self._retained - configured - shared:
            for suffix in ("state", "status"):
                connection.publish(f"{self._settings.topic}/{device}/{suffix}", "", retain=True)
        self._retained &= configured


def _account(settings: Mqtt) -> object:
    """Return the settings to which a password belongs. Changing them takes a restart."""
    return settings.host, settings.port, settings.encrypted, settings.user


def _start_task(work: Coroutine[Any, Any, None], tasks: set[asyncio.Task[None]]) -> None:
    """Start a task, which stays in `tasks` until it is done."""
    task = asyncio.create_task(work)
    tasks.add(task)
    task.add_done_callback(tasks.discard)


def rejected_subscriptions_error(connection: BrokerConnection) -> Exception:
    """Return an error that lists the subscriptions that the broker rejected."""
    listed = ", ".join(connection.refused[:_MAX_LISTED_TOPICS])
    omitted_count = len(connection.refused) - _MAX_LISTED_TOPICS
    suffix = f" and {omitted_count} more" if omitted_count > 0 else ""
    return PermissionError(
        f"the broker does not let the gateway subscribe to {listed}{suffix}; allow it in the "
        "broker's ACL, or clients can't set values"
    )
