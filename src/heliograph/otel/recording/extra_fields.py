# SPDX-License-Identifier: Apache-2.0
"""Convert the fields of a `logging` record, such as those in `extra`, to redacted attributes."""

from __future__ import annotations

from dataclasses import replace

from heliograph.catalog.redaction import is_secret, is_secret_field, redact_text
from heliograph.otel.recording.attributes import (
    MIN_SCAN_LENGTH,
    AttributeLimits,
    Attributes,
    convert_free_value,
    mark_truncated,
)
from heliograph.otel.recording.omitted_values import OmittedValues


class ExtraFields:
    """Adds a record's fields to its attributes.

    Args:
        limits: Size limits for attribute values.
        unfit: Collects the names of omitted fields.
    """

    def __init__(self, limits: AttributeLimits, unfit: OmittedValues | None = None) -> None:
        self._max_length = limits.text
        self._scan_limits = replace(limits, text=max(limits.text, MIN_SCAN_LENGTH))
        self._unfit = unfit or OmittedValues()

    def add(self, attributes: Attributes, name: str, value: object) -> None:
        """Add a field unless it is secret. This raises whatever the value's methods raise."""
        if is_secret(name) and is_secret_field(name, value):  # the first is cached, and so faster
            self._unfit.note_secret(name)
            return
        converted, truncated = convert_free_value(value, self._scan_limits)
        if type(converted) is str:
            converted = redact_text(converted)
            if truncated or len(converted) > self._max_length:
                converted = converted[: self._max_length]
                mark_truncated(attributes, name)
        attributes[name] = converted
