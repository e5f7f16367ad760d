# SPDX-License-Identifier: Apache-2.0
"""Mapping options and unvalidated mapping definitions, from a class or a device file."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from heliograph.modboss.codecs.codec_lookup import CODEC_OPTIONS

if TYPE_CHECKING:
    from collections.abc import Mapping as MappingOf

    from heliograph.modboss.object_types import ObjectType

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


@dataclass(slots=True)
class Definition:
    """A mapping as the user wrote it, before validation."""

    name: Any
    object_type: Any
    address: Any
    codec: Any = None
    options: dict[str, Any] = field(default_factory=dict)
    where: str | None = None

    def count_from(self, first: MappingOf[ObjectType, int]) -> None:
        """Convert addresses from a manual's numbering to zero-based protocol addresses.

        `first` is the number that the manual assigns to the first object of each type.
        """
        numbers: MappingOf[Any, int] = first
        offset = numbers.get(self.object_type) if isinstance(self.object_type, str) else None
        if offset:
            self.address = _shift_down(self.address, offset)
            for option in JOINING:
                if option in self.options:
                    self.options[option] = _shift_down(self.options[option], offset)


def _shift_down(address: Any, offset: int) -> Any:
    if isinstance(address, list | tuple):
        return [_shift_down(each, offset) for each in address]
    if isinstance(address, range):
        return range(address.start - offset, address.stop - offset, address.step)
    return address - offset if type(address) is int else address


def is_comment_key(option: object) -> bool:
    """Return whether an option or column is only a comment, such as `sources` or `_anything`."""
    return isinstance(option, str) and re.fullmatch(REMARKS, option) is not None
