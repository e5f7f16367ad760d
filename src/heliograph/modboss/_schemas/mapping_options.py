# SPDX-License-Identifier: Apache-2.0
"""Mapping options and unvalidated mapping definitions, from a class or a device file."""

from __future__ import annotations

import re
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass, field, replace
from typing import Any, Final

from heliograph.modboss._object_types import ObjectType
from heliograph.modboss.codecs._codec_lookup import CODEC_OPTIONS
from heliograph.modboss.errors import Fault

REMARKS: Final = "_.*|(?:source|note|remark)s?"
"""A regular expression matching options that are only comments and have no effect."""
LIMITS: Final = (("alarm_below", "alarm_above"), ("ignore_below", "ignore_above"))
"""Pairs of options that set a lower and an upper limit."""
JOINING: Final = ("scale_factor", "multiply_by", "negative_if", "add", "subtract")
"""Options that reference the other parts of a computed value."""
OPTIONS: Final = (
    "mode",
    "gap_safe",
    "unit",
    "description",
    "meaning",
    "quantity",
    "kind",
    "display_name",
    *(option for pair in LIMITS for option in pair),
    "counter",
    "count",
    "shared",
    *JOINING,
    *sorted(CODEC_OPTIONS),
)
"""All options of a mapping other than name, type, address and codec."""


@dataclass(slots=True, repr=False, eq=False)
class Definition:
    """A mapping as the user wrote it, before validation."""

    name: Any
    object_type: Any
    address: Any
    codec: Any = None
    options: dict[str, Any] = field(default_factory=dict)
    where: str | None = None
    defaults: MappingOf[str, Any] | None = None
    """The codec defaults of its schema, such as `word_order`. None until it belongs to one."""
    methods: MappingOf[str, Any] = field(default_factory=dict)
    """The `encode_NAME` and `decode_NAME` methods of its schema that its codec refers to."""
    ambiguities: tuple[Fault, ...] = ()
    """The tolerated ambiguities of its schema, which extend to any schema that uses it."""

    def bind(
        self,
        first: MappingOf[ObjectType, int],
        defaults: MappingOf[str, Any],
        methods: MappingOf[str, Any],
    ) -> Definition:
        """Return a copy that carries its schema's settings, and so means the same in any other.

        Args:
            first: The number that the schema assigns to the first object of each type. The copy
                has zero-based protocol addresses.
            defaults: The schema's codec defaults.
            methods: The schema's methods for this codec.
        """
        bound = replace(self, options=dict(self.options), defaults=defaults, methods=methods)
        numbers: MappingOf[Any, int] = first
        offset = numbers.get(self.object_type) if isinstance(self.object_type, str) else None
        if offset:
            bound.address = _shift_down(self.address, offset)
            for option in JOINING:
                if option in self.options:
                    bound.options[option] = _shift_down(self.options[option], offset)
        return bound


def _shift_down(address: Any, offset: int) -> Any:
    if isinstance(address, list | tuple):
        return [_shift_down(element, offset) for element in address]
    if isinstance(address, range):
        return range(address.start - offset, address.stop - offset, address.step)
    return address - offset if type(address) is int else address


def is_comment_key(option: object) -> bool:
    """Return whether an option or column is only a comment, such as `sources` or `_anything`."""
    return isinstance(option, str) and re.fullmatch(REMARKS, option) is not None
