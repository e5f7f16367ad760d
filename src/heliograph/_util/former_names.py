# SPDX-License-Identifier: Apache-2.0
"""The former names that may remain in users' files and deployments.

Python names and command-line options don't belong here, because using a removed one is an error.
"""

from __future__ import annotations

from typing import Final

KEYS: Final = {
    "cluster": {"patience": "startup_timeout", "settle": "takeover_delay"},
    "disk buffer": {"again": "resend_window", "folder": "directory"},
    "encryption": {"authority": "ca_file"},
    "file": {"keep": "disk_buffer"},
    "gateway": {"keep": "disk_buffer", "stop_within": "shutdown_timeout"},
    "mqtt": {"authority": "ca_file"},
    "served device": {"fresh": "cache_ttl"},
    "tls": {"authority": "ca_file"},
    "write rule": {"a_day": "max_per_day"},
}
"""Keys that still load, by the name of their record in the gateway's or the observer's file."""

EXCEPTIONS: Final = {"NotAValueError": "CodecInputError", "OtherValueError": "WriteMismatchError"}
"""Modbus exceptions that a catalog's `expected` can still name."""

VARIABLES: Final = {
    "HELIOGRAPH_EVERYTHING": "HELIOGRAPH_AUTO_INSTRUMENT",
    "HELIOGRAPH_KEEP": "HELIOGRAPH_DISK_BUFFER",
    "HELIOGRAPH_WORKERS": "HELIOGRAPH_MULTIPROCESS_DIR",
}
"""Environment variables that have no effect. They are reported, so that none fails silently."""
