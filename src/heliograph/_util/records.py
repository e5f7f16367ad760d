# SPDX-License-Identifier: Apache-2.0
"""Base classes for the public dataclasses that applications load at startup.

`dataclass` compiles each method anew for each class. A class that inherits `__repr__`, `__eq__` and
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
        cls: type = type(self)
        if type(other) is not cls:
            return NotImplemented
        get_key = _key_getter(cls)
        return self is other or get_key(self) == get_key(other)


class FrozenRecord(Record):
    """A frozen dataclass that is also hashed by its fields."""

    __slots__ = ()

    def __hash__(self) -> int:
        cls: type = type(self)
        return hash(_key_getter(cls)(self))


@lru_cache(maxsize=128)
def _key_getter(cls: type[Record]) -> Callable[[object], object]:
    return attrgetter(*(field.name for field in fields(cls) if field.compare))
