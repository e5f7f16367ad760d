# SPDX-License-Identifier: Apache-2.0
"""Reads the status of a running gateway from its `health` endpoint."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from typing import Any, Final, NamedTuple

from heliograph._util.hosts import reachable, split_address
lazy from heliograph.apps.gateway import GatewayConfig
lazy from heliograph.apps.gateway._cluster.fingerprints import DeviceFingerprint

# Large enough for the status of 20,000 devices.
_MAX_STATUS_BYTES: Final = 16 << 20


class ComponentFailure(NamedTuple):
    """A failing part of the gateway, the address or path concerned, and the error message."""

    part: str
    about: str
    message: str


@dataclass(frozen=True, slots=True)
class GatewayStatus:
    """The body of `/readyz`. The defaults describe a gateway that isn't running.

    Attributes:
        running: Whether a gateway responded.
        is_unreadable: Whether something listens at the address, but returned no valid status.
        file: The path of the file that the gateway runs.
        runs_same_file: Whether that is the file under examination.
        listeners: The addresses that the gateway is configured to listen on, with their keys.
        fingerprints: The settings with which it reads each device.
        devices: The state of each device.
        differences: The devices that each peer configures differently.
        members: The state of each member of the cluster.
        nodes: The state of each observed BEAM node.
        failures: The parts that are failing.
        exports: The counts and the latest error of each signal's export.
        disk_buffer: The state of the disk buffer, which is empty if there is none.
    """

    running: bool = False
    is_unreadable: bool = False
    file: str | None = None
    runs_same_file: bool = False
    listeners: Sequence[str] = ()
    fingerprints: Mapping[str, DeviceFingerprint] = field(default_factory=dict)
    devices: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    differences: Mapping[str, Sequence[str]] = field(default_factory=dict)
    members: Mapping[str, str] = field(default_factory=dict)
    nodes: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    failures: Sequence[ComponentFailure] = ()
    exports: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    disk_buffer: Mapping[str, Any] = field(default_factory=dict)


def fetch_status(config: GatewayConfig, timeout_s: float) -> GatewayStatus:
    """Return the status of the gateway that responds at the file's `health` address, if any."""
    if config.health is None:
        return GatewayStatus()
    host, port = split_address(config.health)
    is_connected = False
    try:
        with closing(HTTPConnection(reachable(host), port, timeout=timeout_s)) as client:
            client.connect()
            is_connected = True
            client.request("GET", "/readyz")
            body = client.getresponse().read(_MAX_STATUS_BYTES)
        return _parse_status(json.loads(body), config)
    except OSError, HTTPException, ValueError, TypeError, KeyError, AttributeError:
        return GatewayStatus(is_unreadable=is_connected)


def _parse_status(document: Mapping[str, Any], config: GatewayConfig) -> GatewayStatus:
    loaded = document["loaded"]
    return GatewayStatus(
        running=True,
        file=loaded["file"],
        runs_same_file=loaded["file"] == os.path.realpath(config.path),
        listeners=loaded["listeners"],
        fingerprints=loaded["devices"],
        devices={name: dict(state) for name, state in document["devices"].items()},
        differences=document["differences"],
        members=document["members"],
        nodes=document.get("nodes", {}),
        failures=[
            ComponentFailure(entry["part"], entry["about"], entry["failure"])
            for entry in document["failures"]
        ],
        exports=document["export"],
        disk_buffer=document["disk_buffer"],
    )
