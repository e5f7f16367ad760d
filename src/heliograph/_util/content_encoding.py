# SPDX-License-Identifier: Apache-2.0
"""Compression of HTTP responses (https://www.rfc-editor.org/rfc/rfc9110#field.accept-encoding)."""

from __future__ import annotations

import gzip
from contextlib import suppress


def compress_if_accepted(body: bytes, accept_encoding: str) -> tuple[bytes, dict[str, str]]:
    """Return the body in the encoding that the client prefers, and the headers that describe it."""
    weights: dict[str, float] = {}
    for entry in accept_encoding.lower().split(","):
        coding, _, weight = "".join(entry.split()).partition(";q=")
        with suppress(ValueError):
            weights[coding] = float(weight or 1)
    gzip_weight = weights.get("gzip", weights.get("*", 0))
    if gzip_weight > 0 and gzip_weight >= weights.get("identity", 0):
        # Metrics are so repetitive that the fastest level suffices. ASGI middleware only finds a
        # lowercase header, and would otherwise compress the body again.
        return gzip.compress(body, compresslevel=1), {"content-encoding": "gzip"}
    return body, {}
