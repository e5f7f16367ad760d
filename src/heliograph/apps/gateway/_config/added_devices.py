# SPDX-License-Identifier: Apache-2.0
"""Inserts devices into a gateway file, preserving all other lines and comments."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

lazy import yaml

_UNSUPPORTED_LAYOUT: Final = "the layout of its `devices` section is not supported"
_UNSUPPORTED_SYNTAX: Final = "it has syntax that cannot be edited, such as a tab or an unquoted `?`"


def with_devices(text: str, devices: Mapping[str, Sequence[str]]) -> str:
    """Return the text of a valid gateway file with `devices`, given as block-style lines, added.

    Raises:
        ValueError: The file's layout doesn't allow a safe insertion.
    """
    try:
        root: Any = yaml.compose(text)
    except yaml.YAMLError:  # the gateway uses libyaml, which accepts more
        raise ValueError(_UNSUPPORTED_SYNTAX) from None
    newline = "\r\n" if "\r\n" in text else "\n"
    lines = [line for device in devices.values() for line in device]
    section = next(value for key, value in root.value if key.value == "devices")
    start = section.start_mark.index
    end = section.end_mark.index
    if not section.flow_style:
        column = section.start_mark.column
        offset = _past_comments(text, _end_of_last_value(section), column)
        result = _insert_lines(text, offset, [" " * column + line[2:] for line in lines], newline)
    elif section.value or root.flow_style:
        comma = "" if text[: end - 1].rstrip().endswith((",", "{")) else ", "
        result = f"{text[: end - 1]}{comma}{_flow_style(lines)}{text[end - 1 :]}"
    else:  # `devices: {}`, which `gateway init` writes if no device responds
        head = text[:start].rstrip(" ")
        result = _insert_lines(head + text[end:], len(head), lines, newline)
    # The result must contain the new devices, and otherwise be the same document.
    try:
        document = yaml.safe_load(result)
    except yaml.YAMLError:
        raise ValueError(_UNSUPPORTED_LAYOUT) from None
    added = [document["devices"].pop(name, None) for name in devices]
    if None in added or document != yaml.safe_load(text):
        raise ValueError(_UNSUPPORTED_LAYOUT)
    return result


def _flow_style(lines: Sequence[str]) -> str:
    return json.dumps(yaml.safe_load("\n".join(lines)), ensure_ascii=False)[1:-1]


def _end_of_last_value(node: Any) -> int:
    """Return the end offset of a node's last value. A block's own end mark is at the next key."""
    while isinstance(node.value, list) and node.value and not node.flow_style:
        last = node.value[-1]
        node = last[1] if isinstance(last, tuple) else last
    return int(node.end_mark.index)


def _past_comments(text: str, offset: int, column: int) -> int:
    """Skip the last device's trailing comments, which are indented further than its name."""
    while text[offset - 1] == "\n":  # the end of a multiline string
        offset -= 1
    while (line_end := text.find("\n", offset)) >= 0:
        line = text[line_end + 1 :].partition("\n")[0]
        if not line.lstrip().startswith("#") or len(line) - len(line.lstrip()) <= column:
            break
        offset = line_end + 1
    return offset


def _insert_lines(text: str, offset: int, lines: Sequence[str], newline: str) -> str:
    """Insert lines after the line that contains `offset`."""
    line_end = text.find("\n", offset)
    if line_end < 0:
        return f"{text}{newline}{newline.join(lines)}{newline}"
    return f"{text[: line_end + 1]}{newline.join(lines)}{newline}{text[line_end + 1 :]}"
