# SPDX-License-Identifier: Apache-2.0
"""The validation rules and their severity levels.

Rule IDs match those of OpenTelemetry Weaver's `registry live-check` where the meaning is the same.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

type Level = Literal["error", "warning"]

RULES: Final[Mapping[str, tuple[Level, str]]] = frozendict(
    {
        "missing_span": ("error", "No catalog declares this span."),
        "missing_metric": ("error", "No catalog declares this metric."),
        "missing_event": ("error", "No catalog declares this log event."),
        "missing_attribute": (
            "error",
            "The span, metric or log event does not declare this attribute.",
        ),
        "required_attribute_not_present": ("error", "A required attribute is absent."),
        "type_mismatch": ("error", "An attribute or a metric has a value of the wrong type."),
        "undefined_enum_variant": ("error", "An attribute has a value that is not listed."),
        "unit_mismatch": ("error", "A metric has the wrong unit."),
        "unexpected_instrument": (
            "error",
            "A metric has the wrong instrument type, such as a gauge.",
        ),
        "sensitive": (
            "error",
            "An attribute is declared sensitive or has a name like `password`.",
        ),
        "too_varied": ("error", "A process sends more series of a metric than its limit."),
        "never_came": ("error", "With `--coverage`: a declared signal was never received."),
        "span_kind": ("warning", "A span has the wrong kind."),
        "severity": ("warning", "A log event has the wrong severity."),
        "deprecated": ("warning", "A deprecated name or attribute is in use."),
    }
)
"""The level and description of each rule, by ID."""
