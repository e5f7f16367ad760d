# SPDX-License-Identifier: Apache-2.0
"""Applies a device's connection settings, identically for the gateway and for the doctor."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any

from heliograph.apps.gateway._config.gateway_config import DeviceConfig, differing_options
from heliograph.apps.gateway._retries import retry_policy
from heliograph.modboss import AsyncDevice
lazy from heliograph.modboss import Link


def configure_link(link: Link, devices: Collection[DeviceConfig]) -> None:
    """Set a link's timing. The most demanding of the devices on it determines each setting."""
    closing = [device.close_after for device in devices if device.close_after is not None]
    link.connect_delay = max(device.connect_delay for device in devices)
    link.close_after = min(closing, default=None)
    link.demotion = all(device.demotion for device in devices)
    link.unprobed_units = {device.unit for device in devices if not device.probes}


def create_device(config: DeviceConfig, link: Link) -> AsyncDevice[Any]:
    """Create the client for a configured device. It connects on its first request."""
    return AsyncDevice(
        config.schema,
        link,
        config.unit,
        name=config.name,
        retry=retry_policy(config),
        message_spacing=config.spacing,
        ignore=config.ignore,
        **config.options,
    )


def devices_to_restart(
    before: Mapping[str, DeviceConfig], after: Mapping[str, DeviceConfig]
) -> set[str]:
    """Return the devices that a reload changes or removes, or whose connection it must replace.

    A connection keeps the settings of the device that opened it until all devices have released
    it. If that device's address is corrected, the others must therefore release it too.
    """
    devices_by_place: dict[str, list[DeviceConfig]] = defaultdict(list)
    for device in before.values():
        devices_by_place[device.transport.place].append(device)
    names = set()
    for name, device in before.items():
        replacement = after.get(name)
        if replacement is None or not device.same(replacement):
            names.add(name)
        if replacement is None or replacement.transport != device.transport:
            neighbors = devices_by_place.pop(device.transport.place, [])
            if any(differing_options(device.transport, other.transport) for other in neighbors):
                names.update(other.name for other in neighbors)
    return names
