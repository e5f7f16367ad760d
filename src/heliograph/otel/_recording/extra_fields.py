# SPDX-License-Identifier: Apache-2.0
"""Convert the fields of a `logging` record, such as those in `extra`, to redacted attributes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import islice
from typing import Any, Final

from heliograph._secret_patterns.scanner import is_plain_word
from heliograph._secret_patterns.urls import is_secret
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.otel._recording.attributes import (
    AttributeLimits,
    Attributes,
    convert_undeclared,
    mark_truncated,
)
from heliograph.otel._recording.exceptions import encodable
from heliograph.otel._recording.omitted_values import OmittedValues

_INTEGER_BITS: Final = 64  # in OTLP, including the sign


class ExtraFields:
    """Adds a record's fields to its attributes.

    Args:
        limits: Size limits for attribute values.
        counts: Counts the values that can't be read, as `undeclared_value`.
        unfit: Collects the names of omitted fields.
    """

    def __init__(
        self, limits: AttributeLimits, counts: Counter[str], unfit: OmittedValues | None = None
    ) -> None:
        self._limits = limits
        self._counts = counts
        self._unfit = unfit or OmittedValues()

    def add(self, attributes: Attributes, fields: Mapping[Any, Any]) -> int:
        """Add the fields that aren't secret, and return the number that exceed the limit."""
        limits = self._limits
        redactor = current_redactor()
        sensitive_keys = redactor.values.keys
        for key, value in islice(fields.items(), limits.items):
            try:
                name = key if type(key) is str and key.isascii() else encodable(str(key))
                if value is None or name in sensitive_keys:
                    continue
                if is_secret(name) and redactor.hides(name, value):  # the first test is faster
                    self._unfit.note_secret(name)
                    continue
                # This is a hot path, and most values need neither conversion nor redaction.
                kind = type(value)
                if kind is str:
                    is_ready = len(value) <= limits.text and is_plain_word(value)
                elif kind is int:
                    is_ready = value.bit_length() < _INTEGER_BITS
                else:
                    is_ready = kind is float or kind is bool
                if is_ready:
                    attributes[name] = value
                else:
                    attributes[name], truncated = convert_undeclared(value, limits, redactor)
                    if truncated:
                        mark_truncated(attributes, name)
            except Exception:  # noqa: BLE001 - the value's methods can raise anything
                self._counts["undeclared_value"] += 1
        return max(0, len(fields) - limits.items)
