# SPDX-License-Identifier: Apache-2.0
"""Generic base classes and decorators that don't import `typing` at run time.

Importing `typing` takes longer than importing the whole core. Type checkers read the first branch
below, while the interpreter runs the second, in which `Event[M, D]` is just an alias of `Event`.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any, Generic, final, overload

    from typing_extensions import TypeVar

    # An event's measurements (M) and metadata (D).
    M = TypeVar("M", bound=Mapping[str, Any], default=Mapping[str, Any])
    D = TypeVar("D", bound=Mapping[str, Any], default=Mapping[str, Any])
    # The same for a span. They default to `dict` because the span's block modifies them.
    SM = TypeVar("SM", bound=Mapping[str, Any], default=dict[str, Any])
    SD = TypeVar("SD", bound=Mapping[str, Any], default=dict[str, Any])
    T_co = TypeVar("T_co", covariant=True)

    class EventTypes(Generic[M, D]):
        """Base for classes that are generic in an event's measurements and metadata."""

    class SpanTypes(Generic[SM, SD]):
        """Base for classes that are generic in a span's final measurements and metadata."""

    class ResultTypes(Generic[T_co]):
        """Base for classes that are generic in a result's value."""

else:
    from types import GenericAlias

    class _Subscriptable:
        __slots__ = ()
        __class_getitem__ = classmethod(GenericAlias)

    EventTypes = SpanTypes = ResultTypes = _Subscriptable
    M = D = SM = SD = T_co = object

    def final(cls):
        return cls

    def overload(_function):
        return None


__all__ = [
    "SD",
    "SM",
    "D",
    "EventTypes",
    "M",
    "ResultTypes",
    "SpanTypes",
    "T_co",
    "final",
    "overload",
]
