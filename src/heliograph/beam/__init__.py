# SPDX-License-Identifier: Apache-2.0
"""Observe the `:telemetry` events of running Erlang and Elixir (BEAM) nodes from Python.

    from heliograph import beam

    async with beam.connect("shop@127.0.0.1", cookie_file="cookie") as node:
        heliograph.otel.configure("http://localhost:4318", telemetry=node.telemetry)
        async with node.events(["phoenix", "ecto"]):
            await anyio.sleep_forever()

Nothing has to be installed on the node. The cookie grants full control of the node, so protect it
like a private key.
"""

from __future__ import annotations

from heliograph._util.import_errors import Extra

with Extra("beam", "heliograph.beam"):
    from heliograph.beam._cluster_connection import through
    from heliograph.beam._connecting import connect
    from heliograph.beam._export_progress import Progress
    from heliograph.beam._node import Node, Observation, SeenEvent
    from heliograph.beam.errors import (
        BeamError,
        CookieError,
        NodeError,
        ObservedError,
        ObserveError,
        RefusedError,
        RemoteCallError,
        UnreachableError,
    )

__all__ = [
    "BeamError",
    "CookieError",
    "Node",
    "NodeError",
    "Observation",
    "ObserveError",
    "ObservedError",
    "Progress",
    "RefusedError",
    "RemoteCallError",
    "SeenEvent",
    "UnreachableError",
    "connect",
    "through",
]
