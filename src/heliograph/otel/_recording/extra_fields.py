# SPDX-License-Identifier: Apache-2.0
"""Convert the fields of a `logging` record, such as those in `extra`, to redacted attributes."""

from __future__ import annotations

from typing import Any, Final

from heliograph._secret_patterns.scanner import is_plain_word
from heliograph._secret_patterns.urls import is_secret
from heliograph.catalog._redaction.export_redactor import ExportRedactor
from heliograph.otel._recording.attributes import (
    AttributeLimits,
    Attributes,
    convert_undeclared,
    mark_truncated,
)
from heliograph.otel._recording.omitted_values import OmittedValues

_INTEGER_BITS: Final = 64  # in OTLP, including the sign


class ExtraFields:
    """Adds a record's fields to its attributes.

    Args:
        limits: Size limits for attribute values.
        unfit: Collects the names of omitted fields.
    """

    def __init__(self, limits: AttributeLimits, unfit: OmittedValues | None = None) -> None:
        self._limits = limits
        self._unfit = unfit or OmittedValues()

    def add(self, attributes: Attributes, name: str, value: Any, redactor: ExportRedactor) -> None:
        """Add a field unless it is secret. This raises whatever the value's methods raise."""
        if is_secret(name) and redactor.hides(name, value):  # the first test is faster
            self._unfit.note_secret(name)
            return
        # This is a hot path, and most values need neither conversion nor redaction.
        if type(value) is str:
            is_ready = len(value) <= self._limits.text and is_plain_word(value)
        elif type(value) is int:
            is_ready = value.bit_length() < _INTEGER_BITS
        else:
            is_ready = type(value) is float or type(value) is bool
        if is_ready:
            attributes[name] = value
            return
        attributes[name], truncated = convert_undeclared(value, self._limits, redactor)
        if truncated:
            mark_truncated(attributes, name)
