# SPDX-License-Identifier: Apache-2.0
"""Builds the IDs and payloads for Home Assistant's device-based MQTT discovery.

Since version 2024.12, one retained message can describe a whole device. See
https://www.home-assistant.io/integrations/mqtt/#device-discovery-payload.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping
from importlib.metadata import version
from typing import Any, Final

from heliograph import modboss
from heliograph.apps.gateway._config.gateway_config import DeviceConfig
from heliograph.apps.gateway._mqtt.entities import entities, series_of
from heliograph.modboss.profiles._classification import default_display_name
lazy from heliograph.apps.gateway._mqtt.latest_values import DeviceValues

DISCOVERY_TOPICS: Final = "homeassistant/device/+/config"


def identity(text: str) -> str:
    """Convert a name to an ID of letters, digits, `_` and `-`, adding a hash if that changes it."""
    plain = re.sub(r"[^A-Za-z0-9_-]", "_", text)
    return plain if plain == text else f"{plain}_{_digest(text)}"


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:6]


def discovery_topic(name: str) -> str:
    """Return the discovery topic for a device ID."""
    return DISCOVERY_TOPICS.replace("+", name)


def default_id(topic: str) -> str:
    """Return the default ID for the device at a topic. Two topics may have the same one."""
    return identity(topic.replace("/", "_"))


def fallback_id(topic: str) -> str:
    """Return the ID to use if another device already has the default ID."""
    return f"{default_id(topic)}_{_digest(topic)}"


def description(
    device: DeviceConfig,
    device_values: DeviceValues,
    mappings: Mapping[str, modboss.Mapping],
    *,
    name: str,
    topic: str,
    gateway: str,
    before: dict[str, Any],
    taken: Callable[[str], bool],
) -> dict[str, Any]:
    """Build a device's discovery payload from all the values that it has reported so far.

    Args:
        device: The device's configuration.
        device_values: The device's values.
        mappings: The device's mappings, by name.
        name: The device's ID.
        topic: The prefix of the device's topics.
        gateway: The availability topic of the gateway that polls the device.
        before: The previous payload. Its IDs are preserved, as are entities whose values are
            temporarily missing, for example at night, except controls that may no longer write.
        taken: Returns whether another device has an entity with the given ID.
    """
    previous: dict[str, Any] = before.get("cmps", {})
    components = {
        key: component
        for key, component in previous.items()
        if series_of(component) not in device_values.latest
        and _is_polled(device, mappings, component)
        and ("command_topic" not in component or series_of(component) in device.writes)
    }
    for series, value in device_values.latest.items():
        mapping = mappings.get(_find_mapping(mappings, series) or "")
        unit = device_values.units.get(series)
        for entity_name, entity_config in entities(device, mapping, series, value, unit):
            key = identity(entity_name)
            unique_id = previous.get(key, {}).get("unique_id")
            if not unique_id:
                unique_id = identity(f"{default_id(topic)}_{entity_name}")
                if taken(unique_id):
                    unique_id = f"{unique_id}_{_digest(f'{topic}/{entity_name}')}"
            title = _title(entity_name, mapping)
            components[key] = {"unique_id": unique_id, "name": title, **entity_config}
            if series in device.writes and entity_config["p"] in _WRITABLE_PLATFORMS:
                components[key]["command_topic"] = f"{topic}/{series}/set"
    return {
        "dev": {"ids": [name], "name": device.name, **_device_info(device, device_values)},
        "o": {"name": "heliograph", "sw": version("heliograph")},
        "state_topic": f"{topic}/state",
        "availability": [{"topic": gateway}, {"topic": f"{topic}/status"}],
        "availability_mode": "all",
        "qos": 1,
        "cmps": components,
    }


_WRITABLE_PLATFORMS: Final = frozenset({"number", "select", "switch", "text"})
"""The entity platforms that accept commands."""


def removal_payload(payload: dict[str, Any], before: dict[str, Any]) -> dict[str, Any] | None:
    """Return a payload that removes deleted or retyped entities, or None if there are none.

    Home Assistant removes an entity whose entry contains only its platform. Without this step, it
    would keep a retyped entity under both platforms.
    """
    removed = {
        key: {"p": component["p"]}
        for key, component in before.get("cmps", {}).items()
        if len(component) > 1 and payload["cmps"].get(key, {}).get("p") != component["p"]
    }
    return {**payload, "cmps": {**payload["cmps"], **removed}} if removed else None


def _find_mapping(mappings: Iterable[str], series: str) -> str | None:
    """Return the name of the mapping to which a series belongs."""
    name = series
    while name not in mappings:
        name, dot, _ = name.rpartition(".")
        if not dot:
            return None
    return name


def _is_polled(
    device: DeviceConfig, mappings: Mapping[str, modboss.Mapping], component: dict[str, Any]
) -> bool:
    """Return whether the gateway still polls an entity's value."""
    series = series_of(component)
    if series is None:
        return False
    if not mappings:
        return True  # a SunSpec device whose models have not been discovered yet
    mapping = _find_mapping(mappings, series)
    return mapping is not None and any(
        group.names is None or mapping in group.names for group in device.groups
    )


def _title(name: str, mapping: modboss.Mapping | None) -> str:
    """Return the display name, or convert a name such as `voltage_l1` to "Voltage L1"."""
    if mapping is not None and mapping.display_name:
        return mapping.display_name + re.sub(r"[_.]", " ", name.removeprefix(mapping.name))
    return default_display_name(name)


def _device_info(device: DeviceConfig, device_values: DeviceValues) -> dict[str, str]:
    """Return the manufacturer, model and similar details, from the device or else its profile."""
    reported = {
        key: str(device_values.latest[name])
        for key, name in (
            ("mf", "manufacturer"),
            ("mdl", "model"),
            ("sn", "serial_number"),
            ("sw", "firmware"),
        )
        if name in device_values.latest
    }
    settings = device.schema.schema_settings
    model = str(settings.about.get("device", device.schema.schema_name))
    # A profile's directory names the manufacturer, and its model has the proper capitalization.
    manufacturer = device.place.partition("/")[0].replace("-", " ")
    named = " ".join(model.split()[: len(manufacturer.split())])
    return {
        **({"mf": named} if named and named.lower() == manufacturer.lower() else {}),
        "mdl": model,
        **reported,
    }
