# SPDX-License-Identifier: Apache-2.0
"""Format the data, signatures and docstrings of a standalone module in 88 columns."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from heliograph.catalog.outputs import standalone_runtime, visible
from heliograph.catalog.outputs.python_layout import literal

INDENT: Final = "    "
_LINE_WIDTH: Final = 88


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
    if isinstance(value, float) and not math.isfinite(value):
        # heliograph reads the catalog with `ast.literal_eval`, which rejects `float("inf")`.
        if math.isnan(value):
            raise ValueError("a standalone module can't contain .nan; remove it from the catalog")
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


def format_docstring(*paragraphs: str) -> list[str]:
    """Format paragraphs as the lines of an unindented docstring."""
    texts = [visible(" ".join(text.split())).replace('"""', "'''") for text in paragraphs]
    texts = [text if text.endswith((".", "!", "?")) else f"{text}." for text in texts]
    opening = 'r"""' if any("\\" in text for text in texts) else '"""'
    if texts[0].startswith('"'):
        opening += " "
    texts[0] = opening + texts[0]
    width = _LINE_WIDTH - len(INDENT)  # leaves room for the closing quotes
    wrapped = [textwrap.fill(text, width, break_long_words=False) for text in texts]
    lines = "\n\n".join(wrapped).split("\n")
    return [f'{lines[0]}"""'] if len(lines) == 1 else [*lines, '"""']
