# SPDX-License-Identifier: Apache-2.0
"""A Modbus gateway that polls devices, standalone or in a cluster, and exports their values.

    gateway = Gateway(load("gateway.yaml"))
    await gateway.run()

Requires the `gateway` extra. Like Modbus links, it only runs on asyncio.
"""

from __future__ import annotations

from heliograph._util.components import use_component as _use_component
from heliograph._util.import_errors import Extra

with Extra("gateway", "heliograph.apps.gateway"):
    from heliograph.apps.gateway._config.file_reader import load
    from heliograph.apps.gateway._config.gateway_config import (
        Cluster,
        DeviceConfig,
        GatewayConfig,
    )
    from heliograph.apps.gateway._config.settings import DEFAULT, format_reference
    from heliograph.apps.gateway._export_settings import check_export
    from heliograph.apps.gateway._gateway import Gateway

_use_component("gateway")

__all__ = [
    "DEFAULT",
    "Cluster",
    "DeviceConfig",
    "Gateway",
    "GatewayConfig",
    "check_export",
    "format_reference",
    "load",
]
