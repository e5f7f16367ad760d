# SPDX-License-Identifier: Apache-2.0
"""The name that a gateway has at its broker, which no other gateway may have."""

from __future__ import annotations

import json
import secrets
from typing import TYPE_CHECKING

from heliograph._util.files.reading_and_writing import parse_json, read_bytes, write_bytes
from heliograph.apps.gateway.state_files import place_of

if TYPE_CHECKING:
    from pathlib import Path


def broker_name(file: Path, name: str) -> str:
    """Return the name that a gateway has kept in a file, or make one and keep it.

    A broker ends the older of two connections with one name. Two gateways on one machine, or on two
    machines of one host name, would end each other's for ever. So some random digits follow `name`.

    Args:
        file: Where it is kept. A copy of this file at another place, or on another machine, is of
            no use: the gateway that it was copied from has that name.
        name: What it begins with.
    """
    place = place_of(file)
    try:
        known = parse_json(read_bytes(file))
        if known["place"] == place and isinstance(known["name"], str):
            return known["name"]
    except (OSError, ValueError, TypeError, KeyError):
        pass  # there is none yet, or a power cut has damaged it
    made = f"{name}-{secrets.token_hex(4)}"
    try:
        write_bytes(file, json.dumps({"name": made, "place": place}).encode())
    except OSError:  # a folder that can't be written: at least the next start gives the same name
        return f"{name}-{place[:8]}"
    return made
