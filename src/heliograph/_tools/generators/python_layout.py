# SPDX-License-Identifier: Apache-2.0
"""Format the types, data, signatures and docstrings of typed and standalone modules."""

from __future__ import annotations

import keyword
import math
import textwrap
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from heliograph._tools.generators import standalone_runtime, visible
from heliograph.catalog._model import Deprecation, EventSpec, FieldSpec, Use

INDENT: Final = "    "
_LINE_WIDTH: Final = 88

TOOL_SKIP_COMMENTS: Final = (
    "# fmt: off",
    "# isort: skip_file",
    "# flake8: noqa",  # ruff honors this too
    "# ruff: noqa: PGH004",
    "# pylint: skip-file",
)
"""Header comments that disable linters and formatters, whose edits would make a module outdated."""

_TYPES: Final = frozendict(
    {
        "string": "str",
        "int": "int",
        "float": "float",
        "number": "int | float",
        "bool": "bool",
        "bytes": "bytes",
        "map": "Mapping[str, Any]",
        "any": "Any",
        "result": "Ok[Any] | Error[Any]",
        "exception": "BaseException",
        # Quoted because traceback is slow to import, so it is only imported for type checking.
        "stacktrace": '"StackSummary"',
    }
)
# The field types whose values can appear in a `Literal`.
_LITERALS: Final = frozenset({"string", "int", "bool"})


def python_type(field: FieldSpec) -> str:
    """Return a field's type annotation. Arrays may be lists or tuples, as in `enforce`."""
    base = field.type.removesuffix("[]")
    if base != field.type:
        return f"list[{_TYPES[base]}] | tuple[{_TYPES[base]}, ...]"
    if field.values and base in _LITERALS:
        return f"Literal[{', '.join(map(literal, field.values))}]"
    return _TYPES[base]


def input_type(use: Use) -> str:
    """Return the type that an emitter may pass: also None if optional, or a result's exception."""
    kind = python_type(use.field)
    if use.field.type == "result":
        kind += " | BaseException"
    # `Any` includes None, and the quoted type of a stack trace doesn't support `|`.
    if use.required or use.field.type in {"any", "stacktrace"}:
        return kind
    return f"{kind} | None"


def literal(value: object) -> str:
    """Return a value as a Python literal, preferring double quotes."""
    if isinstance(value, tuple):
        return f"[{', '.join(map(literal, value))}]"
    if isinstance(value, float) and not math.isfinite(value):
        return f'float("{value}")'
    text = repr(value)
    if text.startswith("'") and '"' not in text:
        return f'"{text[1:-1]}"'
    return text


def is_name(key: str) -> bool:
    """Return whether a key can be used as a keyword argument and as a class attribute."""
    return not keyword.iskeyword(key) and key != "self"


# -- Data and signatures ---------------------------------------------------------------------------


class _Item(NamedTuple):
    """An element of a list, dict or record."""

    label: str
    """The text before the value: `"key": `, `name=` or nothing."""
    value: object


class _Container(NamedTuple):
    """A list, dict or record, split into its brackets and its elements."""

    opening: str
    items: list[_Item]
    closing: str


def format_value(before: str, value: object, after: str = "") -> list[str]:
    """Format nested dicts, lists and plan records as an expression between two strings."""
    line = f"{before}{_format_inline(value)}{after}"
    container = _split_container(value)
    if container is None or len(line) <= _LINE_WIDTH:
        return [line]
    indent = _get_indent(before)
    lines = [f"{before}{container.opening}"]
    short_items: list[str] = []  # consecutive items that may share a line
    for item in container.items:
        item_lines = format_value(f"{indent}{INDENT}{item.label}", item.value, ",")
        if len(item_lines) == 1 and not isinstance(item.value, dict) and not _is_record(item.value):
            short_items.append(item_lines[0].lstrip())
        else:
            lines += _fill_lines(short_items, indent + INDENT, _LINE_WIDTH)
            lines += item_lines
            short_items = []
    lines += _fill_lines(short_items, indent + INDENT, _LINE_WIDTH)
    return [*lines, f"{indent}{container.closing}{after}"]


def _is_record(value: object) -> bool:
    return type(value).__module__ == standalone_runtime.__name__


def _split_container(value: Any) -> _Container | None:
    if _is_record(value):
        items = [
            _Item(f"{name}=", item)
            for name, item in _fields_of(value).items()
            if not _is_default(value, name)
        ]
        return _Container(f"{type(value).__name__}(", items, ")")
    if isinstance(value, dict):
        items = [_Item(f"{literal(key)}: ", item) for key, item in value.items()]
        return _Container("{", items, "}")
    if isinstance(value, list | tuple):
        return _Container("[", [_Item("", item) for item in value], "]")
    return None


def _fields_of(record: Any) -> dict[str, Any]:
    return {name: getattr(record, name) for name in type(record).__annotations__}


def _is_default(record: Any, name: str) -> bool:
    value = getattr(record, name)
    if isinstance(value, list):
        value = tuple(value)
    return hasattr(type(record), name) and value == getattr(type(record), name)


def _format_inline(value: Any) -> str:
    if container := _split_container(value):
        items = ", ".join(item.label + _format_inline(item.value) for item in container.items)
        return f"{container.opening}{items}{container.closing}"
    if callable(value):
        return str(value.__name__)
    if isinstance(value, float) and math.isinf(value):
        # heliograph reads the catalog with `ast.literal_eval`, which rejects `float("inf")`.
        return "1e999" if value > 0 else "-1e999"
    return f"{value:_}" if type(value) is int else literal(value)


def format_call(before: str, arguments: Sequence[str], after: str = "") -> list[str]:
    """Format a parenthesized argument list, leaving room to indent it by another level."""
    width = _LINE_WIDTH - len(INDENT)
    line = f"{before}({', '.join(arguments)}){after}"
    if len(line) <= width:
        return [line]
    indent = _get_indent(before)
    argument_lines = _fill_lines([f"{argument}," for argument in arguments], indent + INDENT, width)
    return [f"{before}(", *argument_lines, f"{indent}){after}"]


def format_event_call(event: EventSpec, annotate: Callable[[Use], str]) -> list[str]:
    """Format the signature of an event's `__call__`. `annotate` returns the type of metadata."""
    types = {use.key: annotate(use) for use in event.metadata}
    types |= {use.key: python_type(use.field) for use in event.measurements}
    uses = (*event.measurements, *event.metadata)
    required_keys = {use.key for use in uses if use.required}
    keywords = [
        f"{key}: {types[key]}{'' if key in required_keys else ' = ...'}"
        for key in dict.fromkeys(use.key for use in uses)
        if is_name(key)
    ]
    parameters = ["self", "*", *keywords] if keywords else ["self"]
    if len(keywords) < len(types):  # a key such as `class` can only be passed with `**`
        parameters.append("**_others: Any")
    return format_call(f"{INDENT}def __call__", parameters, " -> None: ...")


def _get_indent(line: str) -> str:
    return line.removesuffix(line.lstrip())


def _fill_lines(parts: Iterable[str], indent: str, width: int) -> list[str]:
    """Fill indented lines with as many parts as fit in `width`."""
    lines: list[str] = []
    for part in parts:
        if lines and len(f"{lines[-1]} {part}") <= width:
            lines[-1] += f" {part}"
        else:
            lines.append(f"{indent}{part}")
    return lines


# -- Docstrings ------------------------------------------------------------------------------------


def field_text(field: FieldSpec) -> str:
    """Return a field's description, including its unit and any deprecation notice."""
    unit = f" (`{field.unit}`)" if field.unit is not None else ""
    note = deprecation_notice(field.deprecated)
    text = _format_sentence(f"{field.brief.rstrip('.')}{unit}")
    return f"{text} {note}" if note is not None else text


def deprecation_notice(deprecation: Deprecation | None) -> str | None:
    """Return the deprecation notice, or None if the entry is not deprecated."""
    if deprecation is None:
        return None
    replacement = f" Use {deprecation.renamed_to}." if deprecation.renamed_to is not None else ""
    note = f" {_format_sentence(deprecation.note)}" if deprecation.note is not None else ""
    return f"Deprecated.{replacement}{note}"


def _format_sentence(text: str) -> str:
    return text if text.endswith((".", "!", "?")) else f"{text}."


def format_docstring(*paragraphs: str, indent: str = "") -> list[str]:
    """Format paragraphs as the lines of a docstring."""
    texts = [visible(" ".join(text.split())).replace('"""', "'''") for text in paragraphs]
    texts = [_format_sentence(text) for text in texts]
    opening = 'r"""' if any("\\" in text for text in texts) else '"""'
    if texts[0].startswith('"'):
        opening += " "
    texts[0] = opening + texts[0]
    width = _LINE_WIDTH - len(indent + INDENT)  # leaves room for the closing quotes
    wrapped = [textwrap.fill(text, width, break_long_words=False) for text in texts]
    lines = textwrap.indent("\n\n".join(wrapped), indent).split("\n")
    return [f'{lines[0]}"""'] if len(lines) == 1 else [*lines, f'{indent}"""']


def attribute_docstring(*sentences: str | None, indent: str = "") -> list[str]:
    """Format sentences as a docstring of one paragraph, skipping those that are None."""
    text = " ".join(_format_sentence(text.strip()) for text in sentences if text is not None)
    return format_docstring(text, indent=indent)
