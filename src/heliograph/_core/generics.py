# SPDX-License-Identifier: Apache-2.0
"""Support for type annotations that doesn't import `typing` at run time.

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


class _DeferredType(str):
    """A forward reference that imports its type when `typing.get_type_hints` evaluates it.

    That function evaluates any string in an annotation as an expression. A plain string would not
    support `Name[...]` or `Name | None`.
    """

    __slots__ = ()

    def _resolve(self) -> Any:
        return eval(self)  # noqa: S307 - `defer_import` builds the expression from literals

    def __getitem__(self, parameters: Any) -> Any:
        if isinstance(parameters, int):  # `typing.ForwardRef` reads the first character
            return super().__getitem__(parameters)
        return self._resolve()[parameters]

    def __or__(self, other: Any) -> Any:
        return self._resolve() | other

    def __ror__(self, other: Any) -> Any:
        return other | self._resolve()


def defer_import(namespace: dict[str, Any], module: str, *names: str) -> None:
    """Let `typing.get_type_hints` resolve names that are only imported under `TYPE_CHECKING`.

    Call this with `globals()` in the `else` branch, for the names in public annotations whose
    import would be slow or circular. The names are only valid in annotations.
    """
    for name in names:
        namespace[name] = _DeferredType(f"__import__('{module}', fromlist=['{name}']).{name}")


__all__ = [
    "SD",
    "SM",
    "D",
    "EventTypes",
    "M",
    "ResultTypes",
    "SpanTypes",
    "T_co",
    "defer_import",
    "final",
    "overload",
]
