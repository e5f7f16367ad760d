# SPDX-License-Identifier: Apache-2.0
"""Give a public class the path that users import it from."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_type_hints
lazy import annotationlib  # the core must load quickly
lazy from dataclasses import Field


def set_module[C: type](public_module: str) -> Callable[[C], C]:
    """Return a decorator that makes a class report `public_module` as its module.

    That name appears in `repr`, in error messages and in pickles, which therefore stay valid when
    the implementation moves. Put the decorator first, so that it sees the finished class.
    """

    def decorate(cls: C) -> C:
        _anchor_annotations(cls, cls.__module__)
        cls.__module__ = public_module
        # Python drops the line number itself, unless the class has a metaclass. `inspect.getsource`
        # would then return unrelated text from the public module.
        if "__firstlineno__" in vars(cls):
            delattr(cls, "__firstlineno__")
        return cls

    return decorate


def annotation_of(field: Field[Any]) -> str:
    """Return the source text of a dataclass field's annotation, even after `set_module`."""
    return _source_text(field.type)


def _source_text(annotation: object) -> str:
    """Return the text of an annotation, which may be a string, a `ForwardRef` or a type."""
    text = getattr(annotation, "__forward_arg__", annotation)
    return text if isinstance(text, str) else annotationlib.type_repr(text)


def _anchor_annotations(cls: type, module: str) -> None:
    """Make a class's string annotations resolve in the module that defines it.

    `typing.get_type_hints` and libraries such as pydantic would otherwise look in `__module__`.
    """
    annotations = cls.__annotations__
    if not annotations:
        return

    def annotate(requested: int) -> dict[str, Any]:
        if requested == annotationlib.Format.STRING:
            return {name: _source_text(value) for name, value in annotations.items()}
        original = type(cls.__name__, (), {"__module__": module, "__annotations__": annotations})
        return get_type_hints(original, include_extras=True)

    del cls.__annotations__
    cls.__annotate__ = annotate
    for name, field in vars(cls).get("__dataclass_fields__", {}).items():
        if name in annotations:  # an inherited field belongs to its base class
            field.type = annotationlib.ForwardRef(
                annotation_of(field), module=module, is_class=True
            )
