# SPDX-License-Identifier: Apache-2.0
"""Base classes for the public dataclasses that applications load at startup.

`dataclass` compiles new methods for every class. A class that inherits `__repr__`, `__eq__` and
`__hash__` from here, and passes `repr=False, eq=False`, costs a third less to define.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import Field, fields
from functools import lru_cache
from operator import attrgetter
from reprlib import recursive_repr
from typing import Any, ClassVar


class Record:  # noqa: PLW1641 - a mutable record is unhashable
    """A dataclass that is shown and compared by its fields."""

    __slots__ = ()
    __dataclass_fields__: ClassVar[dict[str, Field[Any]]]

    @recursive_repr()
    def __repr__(self) -> str:
        names = [field.name for field in fields(self) if field.repr]
        arguments = ", ".join(f"{name}={getattr(self, name)!r}" for name in names)
        return f"{type(self).__qualname__}({arguments})"

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        return self is other or _key_of(self) == _key_of(other)


class FrozenRecord(Record):
    """A frozen dataclass that is also hashed by its fields."""

    __slots__ = ()

    def __hash__(self) -> int:
        return hash(_key_of(self))


def _key_of(record: Any) -> object:
    """Return the values of the fields that are compared."""
    return _key_getter(record.__class__)(record)


@lru_cache(maxsize=128)
def _key_getter(cls: type[Record]) -> Callable[[object], object]:
    return attrgetter(*(field.name for field in fields(cls) if field.compare))
