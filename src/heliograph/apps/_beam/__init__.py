# SPDX-License-Identifier: Apache-2.0
"""The BEAM exporter, which observes Erlang and Elixir nodes and exports their events over OTLP."""

from __future__ import annotations

from heliograph._util.import_errors import Extra

with Extra("beam", "the BEAM exporter"):
    from heliograph.apps._beam.config import (
        DEFAULT,
        NODES,
        ExportConfig,
        NodeConfig,
        load,
        open_config,
        read_nodes,
    )
    from heliograph.apps._beam.exporter import Exporter

__all__ = [
    "DEFAULT",
    "NODES",
    "ExportConfig",
    "Exporter",
    "NodeConfig",
    "load",
    "open_config",
    "read_nodes",
]
