# SPDX-License-Identifier: Apache-2.0
"""Inserts devices into a gateway file, preserving all other lines and comments."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


def with_devices(text: str, devices: Mapping[str, Sequence[str]]) -> str:
    """Return the text of a valid gateway file with `devices`, given as block-style lines, added.

    Raises:
        ValueError: The file's layout doesn't allow a safe insertion.
    """
    import yaml

    root: Any = yaml.compose(text)
    end = "\r\n" if "\r\n" in text else "\n"
    lines = [line for device in devices.values() for line in device]
    section = next(value for key, value in root.value if key.value == "devices")
    start, after = section.start_mark.index, section.end_mark.index
    if not section.flow_style:
        column = section.start_mark.column
        at = _past_comments(text, _end_of_last_value(section), column)
        result = _insert_lines(text, at, [" " * column + line[2:] for line in lines], end)
    elif section.value or root.flow_style:
        comma = "" if text[: after - 1].rstrip().endswith((",", "{")) else ", "
        result = f"{text[: after - 1]}{comma}{_flow_style(lines)}{text[after - 1 :]}"
    else:  # `devices: {}`, which `gateway init` writes if no device responds
        head = text[:start].rstrip(" ")
        result = _insert_lines(head + text[after:], len(head), lines, end)
    before, found = yaml.safe_load(text), yaml.safe_load(result)
    if None in [found["devices"].pop(name, None) for name in devices] or found != before:
        raise ValueError("the layout of its `devices` section is not supported")
    return result


def _flow_style(lines: Sequence[str]) -> str:
    import yaml

    return json.dumps(yaml.safe_load("\n".join(lines)), ensure_ascii=False)[1:-1]


def _end_of_last_value(node: Any) -> int:
    """Return the end offset of a node's last value. A block's own end mark is at the next key."""
    while isinstance(node.value, list) and node.value and not node.flow_style:
        last = node.value[-1]
        node = last[1] if isinstance(last, tuple) else last
    return int(node.end_mark.index)


def _past_comments(text: str, at: int, column: int) -> int:
    """Skip the last device's trailing comments, which are indented further than its name."""
    while text[at - 1] == "\n":  # the end of a multiline string
        at -= 1
    while (following := text.find("\n", at)) >= 0:
        line = text[following + 1 :].partition("\n")[0]
        if not line.lstrip().startswith("#") or len(line) - len(line.lstrip()) <= column:
            break
        at = following + 1
    return at


def _insert_lines(text: str, at: int, lines: Sequence[str], end: str) -> str:
    """Insert lines after the line that contains the offset `at`."""
    following = text.find("\n", at)
    if following < 0:
        return f"{text}{end}{end.join(lines)}{end}"
    return f"{text[: following + 1]}{end.join(lines)}{end}{text[following + 1 :]}"
