# SPDX-License-Identifier: Apache-2.0
"""Convert the fields of a `logging` record, such as those in `extra`, to redacted attributes."""

from __future__ import annotations

from heliograph.catalog._redaction.export_redactor import ExportRedactor
from heliograph.otel._recording.attributes import (
    AttributeLimits,
    Attributes,
    convert_undeclared,
    mark_truncated,
)
from heliograph.otel._recording.omitted_values import OmittedValues


class ExtraFields:
    """Adds a record's fields to its attributes.

    Args:
        limits: Size limits for attribute values.
        unfit: Collects the names of omitted fields.
    """

    def __init__(self, limits: AttributeLimits, unfit: OmittedValues | None = None) -> None:
        self._limits = limits
        self._unfit = unfit or OmittedValues()

    def add(
        self, attributes: Attributes, name: str, value: object, redactor: ExportRedactor
    ) -> None:
        """Add a field unless it is secret. This raises whatever the value's methods raise."""
        if redactor.hides(name, value):
            self._unfit.note_secret(name)
            return
        attributes[name], truncated = convert_undeclared(value, self._limits, redactor)
        if truncated:
            mark_truncated(attributes, name)
