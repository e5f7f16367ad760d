# SPDX-License-Identifier: Apache-2.0
"""A `dataclass` decorator with a lower import time, for the modules that `otel.configure` loads.

The standard decorator compiles source code for every method of every class, on every import. This
one uses closures for comparing, hashing, printing and unpickling instead.
"""

from __future__ import annotations

import dataclasses
from operator import attrgetter
from reprlib import recursive_repr
from typing import TYPE_CHECKING, Any

__all__ = ["dataclass"]

if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(*, eq=True, **options):
        """Work like `dataclasses.dataclass`, for classes that define none of these methods."""

        def define(cls):
            cls = dataclasses.dataclass(cls, eq=False, repr=False, **options)
            for name, method in _create_methods(cls, eq=eq, **options).items():
                setattr(cls, name, method)
            return cls

        return define


def _create_methods(cls: Any, *, eq: bool, frozen: bool = False, **options: bool) -> dict[str, Any]:
    fields = dataclasses.fields(cls)
    names = [each.name for each in fields]
    compared = attrgetter("__class__", *(each.name for each in fields if each.compare))

    @recursive_repr()
    def represent(self: Any) -> str:
        shown = [f"{each.name}={getattr(self, each.name)!r}" for each in fields if each.repr]
        return f"{type(self).__qualname__}({', '.join(shown)})"

    def equals(self: Any, other: Any) -> Any:
        return compared(self) == compared(other) if type(other) is type(self) else NotImplemented

    def set_state(self: Any, state: list[Any]) -> None:
        for name, value in zip(names, state, strict=False):
            object.__setattr__(self, name, value)

    methods: dict[str, Any] = {"__repr__": represent}
    if eq:
        methods["__eq__"] = equals
        methods["__hash__"] = (lambda self: hash(compared(self))) if frozen else None
    if frozen and options.get("slots"):
        methods["__setstate__"] = set_state
    return methods
