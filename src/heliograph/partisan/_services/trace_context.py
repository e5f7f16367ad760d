# SPDX-License-Identifier: Apache-2.0
"""Conversion between the propagator's trace context and the terms that carry it to peers."""

from __future__ import annotations

from typing import Any, Final

from heliograph import Propagator, default, propagator
lazy from heliograph.partisan.wire import Term

_TELEMETRY: Final = default()


def can_propagate() -> bool:
    """Return whether there may be a trace context, which is faster than `context_pairs`."""
    return type(_TELEMETRY.propagator) is not Propagator


def context_pairs() -> dict[Term, Term]:
    """Return the current trace context as a term, which is empty if there is none."""
    carrier: dict[str, str] = {}
    propagator().inject(carrier)
    return {key.encode(): text.encode() for key, text in carrier.items()}


def carrier_of(pairs: dict[Any, Any]) -> dict[str, str]:
    """Convert a trace context term to a carrier, which is empty if the term is malformed."""
    try:
        return {key.decode(): text.decode() for key, text in pairs.items()}
    except AttributeError, UnicodeDecodeError:
        return {}
