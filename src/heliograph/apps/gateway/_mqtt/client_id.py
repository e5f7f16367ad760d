# SPDX-License-Identifier: Apache-2.0
"""Generates and persists the unique part of a gateway's MQTT client ID."""

from __future__ import annotations

import json
import secrets
from pathlib import Path

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes
from heliograph.apps.gateway._state_files import location_digest


def load_client_id(file: Path, name: str) -> str:
    """Return the ID stored in `file`, generating and storing one if necessary.

    A broker drops the older of two connections with the same client ID, so two gateways with the
    same host name would keep disconnecting each other. A random suffix prevents that.

    Args:
        file: The state file. It is ignored if it was copied from another path or machine, because
            the original gateway still uses that ID.
        name: The prefix of the ID.
    """
    location = location_digest(file)
    try:
        stored = parse_json(read_bytes(file))
        if stored["place"] == location and isinstance(stored["name"], str):
            return stored["name"]
    except OSError, ValueError, TypeError, KeyError:
        pass  # the file doesn't exist yet, or a power failure has corrupted it
    generated = f"{name}-{secrets.token_hex(4)}"
    try:
        write_bytes(file, json.dumps({"name": generated, "place": location}).encode())
    except OSError:  # in a read-only directory, use a suffix that is stable across restarts
        return f"{name}-{location[:8]}"
    return generated
