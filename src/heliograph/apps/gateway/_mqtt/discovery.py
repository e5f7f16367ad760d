# SPDX-License-Identifier: Apache-2.0
"""Home Assistant MQTT discovery: publishes, tracks and removes the retained discovery messages.

The entities of a removed device remain if Home Assistant was offline at the time, or if the
gateway's directory has moved.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from heliograph import modboss
from heliograph.apps.gateway._config.gateway_config import GatewayConfig, Mqtt
from heliograph.apps.gateway._mqtt import home_assistant
from heliograph.apps.gateway._mqtt.entities import has_running_sum, series_of
from heliograph.apps.gateway._mqtt.missed_hours import Total
lazy from heliograph.apps.gateway._mqtt.broker_connection import BrokerConnection, Message
lazy from heliograph.apps.gateway._mqtt.latest_values import DeviceValues

_ECHO_TIMEOUT_S: Final = 15.0
"""How long the broker has to echo a discovery message before its ACL is assumed to block it."""


class Discovery:
    """Announces this gateway's devices to Home Assistant, and removes deleted ones.

    Args:
        settings: The `mqtt` section of the gateway file.
        config: Returns the current configuration.
        name: The unique part of the gateway's client ID.
        status: The gateway's availability topic.
        latest: The values of the locally polled devices, by name.
        mappings: Returns a device's mappings by name. The result is empty until they are known.
    """

    def __init__(
        self,
        settings: Mqtt,
        config: Callable[[], GatewayConfig],
        name: str,
        status: str,
        latest: Mapping[str, DeviceValues],
        mappings: Callable[[str], Mapping[str, modboss.Mapping]],
    ) -> None:
        self._settings = settings
        self._config = config
        self._status = status
        self._latest = latest
        self._mappings = mappings
        self._own_status_suffix = f"/gateways/{name}/status"
        self._legacy_status = f"{settings.topic}/gateways/{config().name}/status"
        """The availability topic in version 0.1.0, shared by gateways with the same host name."""
        self._connection: BrokerConnection | None = None
        self._payloads: dict[str, dict[str, Any]] = {}
        """The last discovery payload on each topic, even if the broker has since lost it."""
        self._retained: dict[str, dict[str, Any]] = {}
        """The discovery payload that the broker currently retains on each topic."""
        self._awaited: dict[str, float] = {}
        """The send time of each discovery message that the broker has not echoed yet, by topic."""
        self._conflicts: dict[str, str] = {}
        """For each device, the availability topic of another gateway that uses the same topic."""
        self._discovery_topics: dict[str, str] = {}
        """The discovery topic for each state topic."""
        self._entities: dict[str, str] = {}
        """The state topic for each entity's unique ID."""
        self._order: dict[str, int] = {}
        self._default_ids: dict[str, list[str]] = {}
        """The configured devices that map to each default ID."""
        self._index()

    def _index(self) -> None:
        self._order = {name: position for position, name in enumerate(self._config().devices)}
        self._default_ids = {}
        for name in self._order:
            default = home_assistant.default_id(f"{self._settings.topic}/{name}")
            self._default_ids.setdefault(default, []).append(name)

    def connected(self, connection: BrokerConnection) -> None:
        """Start using a new connection. The broker may have lost all retained messages."""
        self._connection = connection
        self._retained.clear()
        self._awaited.clear()
        self._conflicts.clear()

    def disconnected(self) -> None:
        """Stop publishing until the next connection."""
        self._connection = None

    def failure(self) -> Exception | None:
        """Return an error if another gateway uses the same topics or the broker blocks them."""
        if self._connection is None or self._connection.refused:
            return None
        if self._conflicts:
            device, status = next(iter(self._conflicts.items()))
            return FileExistsError(
                f"another gateway, {status.removesuffix('/status')}, also has a device {device}; "
                "give one of the two gateways a different `topic`"
            )
        now = time.monotonic()
        late_topics = [
            topic for topic, sent_at in self._awaited.items() if now - sent_at > _ECHO_TIMEOUT_S
        ]
        if not late_topics:
            return None
        return PermissionError(
            f"the broker does not forward messages sent to {late_topics[0]}; allow the "
            "gateway's user to read and write homeassistant/#"
        )

    # -- Incoming discovery messages --------------------------------------------------------------

    def received(self, message: Message) -> str | None:
        """Handle a live or retained discovery message from any client.

        Returns:
            The name of a local device that must be republished, because another gateway with the
            same device has cleared its topics. Otherwise None.
        """
        if not message.payload:
            return self._on_removed(message.topic)
        with suppress(ValueError):
            payload: Any = json.loads(message.payload)
            # Other integrations publish discovery messages here too.
            origin = payload.get("o") if isinstance(payload, dict) else None
            if isinstance(origin, dict) and origin.get("name") == "heliograph":
                if not message.retained and self._is_own(payload):
                    self._awaited.pop(message.topic, None)
                    return None
                self._retained[message.topic] = payload
                self._remember(message.topic, payload)
                if message.retained:
                    self._remove_if_gone(message.topic, payload)
                    self.take_over(self._local_device(payload))  # polling may have started already
                else:
                    self._record_conflict(payload)
        return None

    def _on_removed(self, discovery_topic: str) -> str | None:
        """Return the locally polled device that a conflicting gateway has removed, if any."""
        device = self._local_device(self._payloads.get(discovery_topic, {}))
        if device is None or self._conflicts.pop(device, None) is None:
            return None
        self._retained.pop(discovery_topic, None)
        return device

    def _local_device(self, payload: dict[str, Any]) -> str | None:
        """Return the name of the device in a discovery payload, if this gateway polls it."""
        prefix, _, name = str(payload.get("state_topic")).partition(f"{self._settings.topic}/")
        device = name.removesuffix("/state")
        return device if not prefix and device in self._latest else None

    def _record_conflict(self, payload: dict[str, Any]) -> None:
        """Record that another gateway has announced a locally polled device.

        In a cluster, that is a normal takeover. Otherwise, two devices are sharing one topic.
        """
        device = self._local_device(payload)
        if device is not None and self._config().cluster is None:
            self._conflicts[device] = str(payload.get("availability", [{}])[0].get("topic"))

    def claimed_by_peers(self) -> list[str]:
        """Return the locally polled devices that another gateway has announced last."""
        return [
            device
            for payload in self._retained.values()
            if (device := self._local_device(payload)) is not None and not self._is_own(payload)
        ]

    def _remember(self, discovery_topic: str, payload: dict[str, Any]) -> None:
        self._payloads[discovery_topic] = payload
        state_topic = str(payload.get("state_topic"))
        self._discovery_topics[state_topic] = discovery_topic
        for component in payload.get("cmps", {}).values():
            if "unique_id" in component:
                self._entities[component["unique_id"]] = state_topic

    def _is_own(self, payload: dict[str, Any]) -> bool:
        """Return whether this gateway published a payload, and is therefore free to remove it."""
        gateway_status = str(payload.get("availability", [{}])[0].get("topic"))
        standalone = self._config().cluster is None
        return gateway_status == self._status or (
            standalone
            and (
                gateway_status == self._legacy_status
                or gateway_status.endswith(self._own_status_suffix)
            )
        )

    def _remove_if_gone(self, discovery_topic: str, payload: dict[str, Any]) -> None:
        """Remove a device from Home Assistant if it is no longer in the gateway file."""
        topic = str(payload.get("state_topic")).removesuffix("/state")
        prefix, _, name = topic.partition(f"{self._settings.topic}/")
        if self._connection is None or (not prefix and name in self._order):
            return
        if self._is_own(payload):
            self._connection.publish(discovery_topic, "", retain=True)
            for suffix in ("state", "status"):
                self._connection.publish(f"{topic}/{suffix}", "", retain=True)
            for by_topic in (self._payloads, self._retained, self._awaited):
                by_topic.pop(discovery_topic, None)
            self._discovery_topics.pop(f"{topic}/state", None)

    # -- Outgoing discovery messages --------------------------------------------------------------

    def take_over(self, name: str | None) -> None:
        """Take over a device from another gateway without it ever appearing unavailable.

        Home Assistant treats a new availability topic as offline until it receives a status, which
        would trigger automations. This interim message therefore lists both gateways' topics, and
        accepts either. It is not retained, because a regular discovery message follows.
        """
        discovery_topic = (
            None if name is None else self._discovery_topics.get(self._state_topic(name))
        )
        previous = {} if discovery_topic is None else self._payloads.get(discovery_topic, {})
        old_availability = previous.get("availability", [])
        local_availability = {"topic": self._status}
        if (
            self._connection is None
            or discovery_topic is None
            or not old_availability
            or local_availability in old_availability
        ):
            return
        merged = {
            **previous,
            "availability": [local_availability, *old_availability],
            "availability_mode": "any",
        }
        self._connection.publish(discovery_topic, json.dumps(merged))
        # From now on, this gateway removes the description when it drops the device. Without that
        # removal, another gateway that still polls the device would not publish its status again.
        self._payloads[discovery_topic] = merged

    def describe(self, name: str) -> bool:
        """Publish a device's discovery payload if it has changed, and return whether it had."""
        if name not in self._order or name not in self._latest or self._connection is None:
            return False
        discovery_topic = self._discovery_topic(name)
        previous = self._payloads.get(discovery_topic, {})
        payload = self._description(name, discovery_topic)
        if payload == self._retained.get(discovery_topic):
            return False
        for message in (home_assistant.removal_payload(payload, previous), payload):
            if message is not None:
                self._connection.publish(discovery_topic, json.dumps(message), retain=True)
        self._awaited.setdefault(discovery_topic, time.monotonic())
        self._retained[discovery_topic] = payload
        self._remember(discovery_topic, payload)
        return True

    def _state_topic(self, name: str) -> str:
        """Return a device's state topic."""
        return f"{self._settings.topic}/{name}/state"

    def _discovery_topic(self, name: str) -> str:
        state_topic = self._state_topic(name)
        return self._discovery_topics.get(state_topic) or home_assistant.discovery_topic(
            self._new_id(name)
        )

    def _description(self, name: str, discovery_topic: str) -> dict[str, Any]:
        device = self._config().devices[name]
        return home_assistant.description(
            device if self._settings.writes else replace(device, writes={}),
            self._latest[name],
            self._mappings(name),
            name=discovery_topic.split("/")[2],
            topic=f"{self._settings.topic}/{name}",
            gateway=self._status,
            before=self._payloads.get(discovery_topic, {}),
            taken=lambda entity: self._is_taken(name, entity),
        )

    def _new_id(self, name: str) -> str:
        """Choose a device ID, avoiding collisions such as between `hall/1` and `hall_1`."""
        topic = f"{self._settings.topic}/{name}"
        default = home_assistant.default_id(topic)
        is_taken = (
            home_assistant.discovery_topic(default) in self._payloads
            or self._default_ids[default][0] != name
        )
        return home_assistant.fallback_id(topic) if is_taken else default

    def _is_taken(self, name: str, entity: str) -> bool:
        """Return whether an entity ID belongs to another device, or will go to an earlier one.

        For example, `pump_power` of the device `heat` collides with `power` of `heat_pump`.
        """
        state_topic = self._state_topic(name)
        if self._entities.get(entity, state_topic) != state_topic:
            return True
        words = entity.split("_")
        devices = self._config().devices
        return any(
            self._order[other] < self._order[name]
            and "_".join(words[split:]) in devices[other].schema.mappings
            for split in range(1, len(words))
            for other in self._default_ids.get("_".join(words[:split]), ())
        )

    def totals(self) -> dict[str, Total]:
        """Return the current counter values, by the unique ID of their entity."""
        totals = {}
        for name in self._latest.keys() & self._order.keys():
            device_values = self._latest[name]
            discovery_topic = self._discovery_topic(name)
            # Nothing has been published if the broker has been unreachable since startup.
            described = self._payloads.get(discovery_topic) or self._description(
                name, discovery_topic
            )
            for component in described["cmps"].values():
                value = device_values.values.get(series_of(component) or "")
                if has_running_sum(component) and (type(value) is int or type(value) is float):
                    unit = component.get("unit_of_measurement", "")
                    totals[component["unique_id"]] = Total(float(value), unit)
        return totals

    def reloaded(self) -> set[str]:
        """Remove the devices that are no longer configured.

        Returns:
            The removed devices that another gateway also has, whose topics must not be cleared.
        """
        self._index()
        for discovery_topic, payload in [*self._payloads.items()]:
            self._remove_if_gone(discovery_topic, payload)
        shared_devices = self._conflicts.keys() - self._order.keys()
        for device in shared_devices:
            del self._conflicts[device]
        return shared_devices
