# SPDX-License-Identifier: Apache-2.0
"""Notice the values of a declared event that its declaration keeps from being exported."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from heliograph._core.spans import SPAN_CONTEXT
from heliograph.catalog._model import STANDARD_MEASUREMENTS, STANDARD_METADATA, EventSpec, FieldSpec
from heliograph.otel._recording.omitted_values import OmittedValues, problem_of

_MAX_NOTED_KEYS: Final = 10  # per emission, because a mapping's keys may be data


class DeclaredKeys:
    """The keys of one event. A hot path only calls `check` if an emission has any others.

    Attributes:
        measurements: The keys of the measurements that need no check.
        metadata: The same for metadata.
    """

    def __init__(self, event: EventSpec, omitted: OmittedValues) -> None:
        self._event = event
        self._omitted = omitted
        # These have no attribute, so any other value is lost. A span sets its own when it raises.
        self._exception_fields = {
            use.key: use.field
            for use in event.metadata
            if event.kind != "exception"
            and (use.field.type == "exception" or use.field.name == "kind")
        }
        implied = ["system_time"] if event.kind == "point" else STANDARD_MEASUREMENTS
        self.measurements: set[str] = {*implied, *(use.key for use in event.measurements)}
        self.metadata: set[str] = {SPAN_CONTEXT, *(use.key for use in event.metadata)}
        self.metadata.difference_update(self._exception_fields)

    def check(self, measurements: Mapping[str, Any], metadata: Mapping[str, Any]) -> None:
        """Note the undeclared keys, and the fields that should describe an exception but don't."""
        for part, known, values in (
            ("measurements", self.measurements, measurements),
            ("metadata", self.metadata, metadata),
        ):
            with suppress(Exception):  # a custom mapping or a lazy value may raise anything
                for key in islice((key for key in values if key not in known), _MAX_NOTED_KEYS):
                    if part == "metadata" and key in self._exception_fields:
                        self._check_exception_field(self._exception_fields[key], values[key])
                    elif self._note_undeclared(f"{part}.{key}"):
                        known.add(key)

    def _note_undeclared(self, field: str) -> bool:
        event = self._event
        # A span passes its keys on to its later events, so they share one report.
        identity = f"{event.span or event.name} {field}"
        return self._omitted.note_undeclared(f"{event.name} {field}", identity)

    def _check_exception_field(self, field: FieldSpec, value: object) -> None:
        if value is None or isinstance(value, BaseException) or value in field.values:
            return
        problem = problem_of(value, " or ".join(map(str, field.values)) or field.type)
        if field.name in STANDARD_METADATA:
            place = " under `stop`" if self._event.span else ""
            problem += (
                f" (the standard field {field.name!r} describes an exception, so declare and list "
                f"`{self._event.catalog}_{field.name}: {{type: string, key: {field.key}, "
                f"brief: ...}}`{place} instead)"
            )
        self._omitted.note(f"{self._event.name} metadata.{field.key}", problem)
