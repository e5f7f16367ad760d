# SPDX-License-Identifier: Apache-2.0
"""A fork-safe replacement for `functools.cached_property`.

On Python 3.11, the original holds a lock that all instances share while it computes a value. If
another thread forks meanwhile, the child blocks forever when it first reads that property.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class cached_property(Generic[T]):  # noqa: N801 - named after the decorator that it replaces
    """A property that stores its value in the instance. Concurrent first reads each compute it."""

    def __init__(self, compute: Callable[[Any], T]) -> None:
        self._compute = compute
        self.__doc__ = compute.__doc__

    def __get__(self, instance: object, owner: type | None = None) -> T:
        if instance is None:
            return self  # type: ignore[return-value]  # only introspection reads it from the class
        value: T = vars(instance).setdefault(self._compute.__name__, self._compute(instance))
        return value
