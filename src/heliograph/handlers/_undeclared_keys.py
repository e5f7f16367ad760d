# SPDX-License-Identifier: Apache-2.0
"""Masking of undeclared keys, on the events that declare a sensitive field.

Such a key may be a misspelling or the former name of the sensitive field. On other events, an
extra key is a common way to debug, so its value is shown.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from heliograph._core.policy import Policy
from heliograph._core.spans import SPAN_CONTEXT
from heliograph._core.values import Error, Ok
from heliograph._plain import rendered

_log: Final = logging.getLogger("heliograph")

_MASK: Final = "***"
_STANDARD_MEASUREMENTS: Final = frozenset({"duration", "monotonic_time", "system_time"})
_MAX_KEYS_IN_WARNING: Final = 5

# This only holds declared events, which limits its size.
_warned_events: Final[set[str]] = set()


@dataclass(frozen=True, slots=True)
class DeclaredKeys:
    """The keys that an event may carry, according to all known versions of its catalog."""

    event: str
    measurements: frozenset[str]
    metadata: frozenset[str]

    def mask_others(
        self, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
        """Return an event's measurements and metadata, with the values of other keys masked."""
        masked_measurements, other_measurements = _mask_others(measurements, self.measurements)
        masked_metadata, other_metadata = _mask_others(metadata, self.metadata)
        if (other_measurements or other_metadata) and self.event not in _warned_events:
            _warned_events.add(self.event)
            keys = [*other_measurements, *other_metadata][:_MAX_KEYS_IN_WARNING]
            _log.warning(
                "The event %s has a sensitive field, so the built-in handlers write %s for its "
                "undeclared keys: %s. Declare them in its catalog, or correct the call",
                self.event,
                _MASK,
                ", ".join(map(rendered, keys)),
            )
        return masked_measurements, masked_metadata


def find_declared_keys(event: str, policy: Policy) -> DeclaredKeys | None:
    """Return an event's keys, or None if it has no sensitive field or its keys are unknown."""
    # `exceptions: class` hides the stack trace, but doesn't declare a sensitive field.
    sensitive_metadata = policy.hidden_metadata(event) - {"stacktrace"}
    sensitive_measurements = policy.hidden_measurements(event)
    if not (sensitive_metadata or sensitive_measurements) or event not in policy.declared_metadata:
        return None
    return DeclaredKeys(
        event,
        policy.declared_measurements[event] | sensitive_measurements | _STANDARD_MEASUREMENTS,
        policy.declared_metadata[event] | sensitive_metadata | {SPAN_CONTEXT},
    )


def _mask_others(
    values: Mapping[str, Any], declared: frozenset[str]
) -> tuple[Mapping[str, Any], list[str]]:
    """Return `values` with those of undeclared keys masked, and these keys."""
    try:
        if declared.issuperset(values.keys()):
            return values, []
        masked = {key: value if key in declared else _mask(value) for key, value in values.items()}
        return masked, [str(key) for key in masked if key not in declared]
    except Exception:  # noqa: BLE001 - this is not a readable mapping, so it could hold anything
        return {"…": _MASK}, []


def _mask(value: object) -> object:
    """Mask a value. A result keeps its type, so that a failure is still shown as one."""
    if isinstance(value, Error):
        return Error(_MASK)
    return Ok(_MASK) if isinstance(value, Ok) else _MASK
