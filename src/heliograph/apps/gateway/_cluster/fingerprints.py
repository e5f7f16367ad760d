# SPDX-License-Identifier: Apache-2.0
"""Describes the configuration that a gateway runs with, so that the doctor can compare it.

The file may have been edited since the gateway loaded it, and another gateway may be listening on
its `health` address. In both cases, the gateway's status says nothing about what the file contains.
"""

from __future__ import annotations

import os
from hashlib import blake2b
from typing import NamedTuple, TypedDict

from heliograph.apps.gateway._cluster.device_assignment import identity
from heliograph.modboss._transports import redact_password
lazy from heliograph.apps.gateway._config.gateway_config import DeviceConfig, GatewayConfig


class DeviceFingerprint(TypedDict):
    """The digests of a device's physical address, and of the settings that affect a reading."""

    place: str
    settings: str


class LoadedConfig(TypedDict):
    """The value of `loaded` in a gateway's status."""

    file: str
    listeners: list[str]
    devices: dict[str, DeviceFingerprint]


class Listener(NamedTuple):
    """An address that the gateway listens on, and the key of the file that specifies it."""

    key: str
    address: str

    def __str__(self) -> str:
        return f"{self.key} {self.address}"


def describe_loaded(config: GatewayConfig) -> LoadedConfig:
    """Describe a configuration as JSON-compatible data that contains no secrets."""
    return {
        "file": os.path.realpath(config.path),
        "listeners": [str(listener) for listener in list_listeners(config)],
        "devices": {name: fingerprint(device) for name, device in config.devices.items()},
    }


def fingerprint(device: DeviceConfig) -> DeviceFingerprint:
    """Return digests that are equal in any process that reads the device in the same way."""
    digests = identity(device)
    settings = (
        digests.content,
        device.content,
        redact_password(device.address),
        [group.names for group in device.groups],
        sorted(device.options.items()),
        device.spacing,
        device.connect_delay,
        device.close_after,
        device.attempts,
        sorted(device.ignore.items()),
    )
    digest = blake2b(repr(settings).encode(), digest_size=8)
    return {"place": digests.place, "settings": digest.hexdigest()}


def list_listeners(config: GatewayConfig) -> list[Listener]:
    """Return the gateway's listen addresses. Devices with one `serve` address share a server."""
    listeners = []
    if config.cluster is not None:
        listeners.append(Listener("cluster.listen", config.cluster.listen))
    if config.health is not None:
        listeners.append(Listener("health", config.health))
    if config.page is not None:
        listeners.append(Listener("page", config.page.listen))
    served = {serve.listen for device in config.devices.values() for serve in device.serve}
    return listeners + [Listener("serve", address) for address in sorted(served)]
