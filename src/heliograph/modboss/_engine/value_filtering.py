# SPDX-License-Identifier: Apache-2.0
"""Applies a device's ignore rules to one reading, including the inputs of derived values."""

from __future__ import annotations

from collections.abc import Mapping as MappingOf
from typing import Any

from heliograph.modboss._schemas.combined_values import CombinedCodec
from heliograph.modboss._schemas.impossible_values import ImpossibleValueFilter
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss.errors import ImpossibleValueError


class ReadingFilter:
    """Checks each value of a reading once, because every check advances a counter's history.

    A codec has no history, so it can't tell that one of a derived value's inputs is a counter that
    fell. Inputs are therefore checked here, even if they weren't requested.

    Create the filter before the first request, so that it can recognize concurrent reads.
    """

    __slots__ = ("_context", "_errors", "_initial_levels", "_value_filter")

    def __init__(self, value_filter: ImpossibleValueFilter, context: MappingOf[str, Any]) -> None:
        self._value_filter = value_filter
        self._initial_levels = value_filter.copy_levels()
        self._context = context
        self._errors: dict[str, ImpossibleValueError | None] = {}

    def check(self, mapping: Mapping, value: Any) -> ImpossibleValueError | None:
        """Return an error if `value` is impossible."""
        if mapping.name not in self._errors:
            self._errors[mapping.name] = self._value_filter.refuse(
                mapping.name,
                mapping.object_type,
                mapping.starting_address,
                value,
                self._initial_levels,
            )
        return self._errors[mapping.name]

    def has_dropped_input(self, mapping: Mapping, raw: Any) -> bool:
        """Return whether a value derives, directly or not, from an impossible one.

        `raw` is the mapping's register or list of registers, which must decode without an error.
        """
        if not isinstance(mapping.codec, CombinedCodec):
            return False
        registers = raw if isinstance(raw, list) else [raw]
        is_dropped = False
        # Don't stop at the first dropped input, because the others' histories must advance too.
        for terms in mapping.codec.others.values():
            for term in terms:
                input_registers = [registers[offset] for offset in term.offsets]
                if self.has_dropped_input(term.mapping, input_registers) or self.check(
                    term.mapping, term.mapping.decode(input_registers, self._context)
                ):
                    is_dropped = True
        return is_dropped
