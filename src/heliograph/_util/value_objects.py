# SPDX-License-Identifier: Apache-2.0
"""A base class for the frozen dataclasses that load at startup."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import Field, fields
from functools import cache
from operator import attrgetter
from typing import TYPE_CHECKING, Any, ClassVar


class ValueObject:
    """Provides the methods that `@dataclass(frozen=True, repr=False, eq=False)` leaves out.

    The decorator would compile them for each class, which adds half to its cost.
    """

    __slots__ = ()
    if TYPE_CHECKING:
        __dataclass_fields__: ClassVar[dict[str, Field[Any]]]

    def __repr__(self) -> str:
        names = [field.name for field in fields(self) if field.repr]
        arguments = ", ".join(f"{name}={getattr(self, name)!r}" for name in names)
        return f"{type(self).__qualname__}({arguments})"

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        cls: type = type(self)
        key = _comparison_key(cls)
        return self is other or key(self) == key(other)

    def __hash__(self) -> int:
        cls: type = type(self)
        return hash(_comparison_key(cls)(self))


@cache
def _comparison_key(cls: type[ValueObject]) -> Callable[[object], object]:
    return attrgetter(*[field.name for field in fields(cls) if field.compare])
