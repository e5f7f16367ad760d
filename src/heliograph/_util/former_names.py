# SPDX-License-Identifier: Apache-2.0
"""The former names that may remain in users' files and deployments.

Python names and command-line options don't belong here, because using a removed one is an error.
"""

from __future__ import annotations

from typing import Final

KEYS: Final = {
    "a scenario": {"settle": "stabilization_cycles"},
    "cluster": {"patience": "startup_timeout", "settle": "takeover_delay"},
    "disk buffer": {"again": "resend_window", "folder": "directory"},
    "encryption": {"authority": "ca_file"},
    "file": {"keep": "disk_buffer"},
    "gateway": {"keep": "disk_buffer", "stop_within": "shutdown_timeout"},
    "mqtt": {"authority": "ca_file"},
    "overlay": {
        "acquaintances": "max_evicted_peers",
        "attempts": "max_rejections",
        "check": "check_neighbors",
        "look_over": "sweep_passive_view",
    },
    "served device": {"fresh": "cache_ttl"},
    "tls": {"authority": "ca_file"},
    "tree": {"exchanged": "exchange_size"},
    "write rule": {"a_day": "max_per_day"},
}
"""Keys that still load, by the name of their record in a gateway, observer or scenario file."""

EXCEPTIONS: Final = {"NotAValueError": "CodecInputError", "OtherValueError": "WriteMismatchError"}
"""Modbus exceptions that a catalog's `expected` can still name."""

EXCEPTION_MODULES: Final = {
    "heliograph._argument_checks": "heliograph.errors",
    "heliograph.apps.collect.intake": "heliograph.apps.collect.errors",
    "heliograph.apps.collect.decoding": "heliograph.apps.collect.errors",
    "heliograph.beam.values": "heliograph.beam.errors",
    "heliograph.metrics.definitions": "heliograph.metrics.errors",
    "heliograph.metrics.shared.directory": "heliograph.metrics.errors",
    "heliograph.modboss.codecs.codec_lookup": "heliograph.modboss.errors",
    "heliograph.modboss.engine.verification": "heliograph.modboss.errors",
    "heliograph.modboss.sunspec.model_chain": "heliograph.modboss.errors",
    "heliograph.modboss.links.demotion": "heliograph.modboss.faults",
    "heliograph.modboss.links.exchange": "heliograph.modboss.faults",
    "heliograph.otel.settings.variable_parsing": "heliograph.otel.errors",
    "heliograph.partisan.wire.authentication": "heliograph.partisan.errors",
}
"""The modules by which a catalog's `expected` can still name exceptions, and their successors."""

VARIABLES: Final = {
    "HELIOGRAPH_EVERYTHING": "HELIOGRAPH_AUTO_INSTRUMENT",
    "HELIOGRAPH_KEEP": "HELIOGRAPH_DISK_BUFFER",
    "HELIOGRAPH_WORKERS": "HELIOGRAPH_MULTIPROCESS_DIR",
}
"""Environment variables that have no effect. They are reported, so that none fails silently."""
