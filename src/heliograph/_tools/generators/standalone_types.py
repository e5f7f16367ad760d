# SPDX-License-Identifier: Apache-2.0
"""Generate the types of a standalone module's handles, which only type checkers evaluate."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

from heliograph._core.spans import SPAN_CONTEXT
from heliograph._tools.generators.python_layout import (
    INDENT,
    format_call,
    format_event_call,
    is_name,
    python_type,
)
from heliograph.catalog._model import (
    STANDARD_MEASUREMENTS,
    STANDARD_METADATA,
    EventSpec,
    SpanSpec,
    Use,
)

_STANDARD_FIELDS: Final = frozenset({*STANDARD_MEASUREMENTS, *STANDARD_METADATA})
# The names that the definitions may use and the runtime doesn't import, by module.
_IMPORTS: Final = {
    "traceback": ("StackSummary",),
    "typing": ("Literal", "Protocol", "TypedDict", "overload"),
}


class TypeDefinitions:
    """Collects the classes in a module's `if TYPE_CHECKING:` block, reusing identical ones."""

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._names_by_definition: dict[tuple[str, ...], str] = {}

    def add_event(self, event: EventSpec, prefix: str) -> str:
        """Define an event's types, whose names start with `prefix`, and return its handle's."""
        measurements = self._define_dict(f"{prefix}Measurements", event.measurements)
        metadata = self._define_dict(f"{prefix}Metadata", event.metadata)
        base = f"Event[{measurements}, {metadata}]"
        return self._define_class(f"{prefix}Handle", base, format_event_call(event, _get_type))

    def add_span(self, span: SpanSpec, prefix: str) -> str:
        """Define a span's types, whose names contain `prefix`, and return its handle's."""
        start_metadata = _list_declared(span.start.metadata)
        required_keys = {use.key for use in start_metadata if use.required}
        active = self._define_active_span(span, prefix, required_keys)

        keywords = [
            _annotate(use) if use.required else f"{_annotate(use)} = ..."
            for use in sorted(start_metadata, key=lambda use: not use.required)
            if is_name(use.key)
        ]
        signatures = [
            (["self", "*", *keywords] if keywords else ["self"], active),
            (["self", "metadata: Mapping[str, Any]", "/", "**more: Any"], active),
        ]
        if not required_keys:  # a decorator can't supply metadata
            signatures.append((["self", "function: _F", "/"], "_F"))
        body = []
        for parameters, result in signatures:
            body.append(f"{INDENT}@overload")
            body += format_call(f"{INDENT}def __call__", parameters, f" -> {result}: ...")
        return self._define_class(f"{prefix}Span", "Protocol", body)

    def render(self) -> list[str]:
        """Return the lines of the `if TYPE_CHECKING:` block."""
        used_names = set(re.findall(r"\w+", "\n".join(self._lines)))
        lines = []
        for module, names in _IMPORTS.items():
            if imported := [name for name in names if name in used_names]:
                lines.append(f"from {module} import {', '.join(imported)}")
        if "_F" in used_names:
            lines += ["", '_F = TypeVar("_F", bound=Callable[..., Any])']
        lines += self._lines
        return ["if TYPE_CHECKING:", *(f"{INDENT}{line}".rstrip() for line in lines), "", ""]

    def _define_active_span(self, span: SpanSpec, prefix: str, required_keys: set[str]) -> str:
        """Define the type of an open span, whose dicts hold the fields that can still be added."""
        measurements = _list_declared(use for event in span.events for use in event.measurements)
        metadata = _list_declared(use for event in span.events for use in event.metadata)
        metadata = [use for use in metadata if use.key not in required_keys]
        measurements_type = self._define_dict(f"{prefix}Measurements", measurements, partial=True)
        metadata_type = self._define_dict(f"{prefix}Metadata", metadata, partial=True)
        name = f"Active{prefix}Span"
        self._lines += ["", f"{name} = _ActiveSpan[{measurements_type}, {metadata_type}]"]
        return name

    def _define_dict(self, name: str, uses: Iterable[Use], *, partial: bool = False) -> str:
        """Return a dict type for the fields. With `partial`, every key may be missing."""
        uses = [use for use in uses if use.key != SPAN_CONTEXT]
        if not uses or not all(is_name(use.key) for use in uses):
            return "dict[str, Any]"
        required = [INDENT + _annotate(use) for use in uses if use.required and not partial]
        optional = [INDENT + _annotate(use) for use in uses if partial or not use.required]
        if not optional:
            return self._define_class(name, "TypedDict", required)
        # Python 3.10 lacks `NotRequired`, so the required keys go in a base class.
        base = "TypedDict"
        if required:
            base = f"{name}Always"  # never reused, so that unrelated events don't inherit from it
            self._lines += ["", f"class {base}(TypedDict):", *required]
        return self._define_class(name, f"{base}, total=False", optional)

    def _define_class(self, name: str, bases: str, body: Sequence[str]) -> str:
        """Define a class unless an identical one exists, and return the name to use."""
        defined_name = self._names_by_definition.setdefault((bases, *body), name)
        if defined_name == name:
            self._lines += ["", f"class {name}({bases}):", *body]
        return defined_name


def _list_declared(uses: Iterable[Use]) -> list[Use]:
    """Return one use for each key, omitting the standard fields, which a span sets itself.

    A required use wins, because the exception event repeats the stop event's fields as optional.
    """
    by_key: dict[str, Use] = {}
    for use in uses:
        if use.field.name not in _STANDARD_FIELDS and (use.required or use.key not in by_key):
            by_key[use.key] = use
    return list(by_key.values())


def _annotate(use: Use) -> str:
    return f"{use.key}: {_get_type(use)}"


def _get_type(use: Use) -> str:
    """Return a field's type. An optional field also accepts None, meaning absent."""
    if use.field.type == "result":
        # Without heliograph's `Ok` and `Error`, a library reports a failed result as an exception.
        return "BaseException | None"
    annotation = "StackSummary" if use.field.type == "stacktrace" else python_type(use.field)
    if not use.required and annotation != "Any":
        annotation += " | None"
    return annotation
