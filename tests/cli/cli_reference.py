# SPDX-License-Identifier: Apache-2.0
"""Compares the output of `--json` with the keys that the command-line reference documents."""

from __future__ import annotations

import re
from typing import Any


def documented_keys(reference: str, subject: str) -> dict[str, list[str]]:
    """Return the JSON keys of a command or object, each with the nested keys in its parentheses."""
    for subjects, cell in re.findall(r"(?m)^\| (`[^|]+) \| ([^|]+) \|$", reference):
        names = re.findall(r"`([^`]+)`", subjects)
        # A row with several commands only names their group once.
        if subjects.startswith("`catalog "):
            names = [f"catalog {name.removeprefix('catalog ')}" for name in names]
        if subject in names:
            return {
                key: re.findall(r"`(\w+)`", nested)
                for key, nested in re.findall(r"`(\w+)`(?: \((.*?)\))?", cell)
            }
    raise AssertionError(f"the reference has no row for {subject}")


def assert_documented(reference: str, document: dict[str, Any], *nested: str) -> None:
    """Assert that the reference lists a document's keys, and those of its `nested` objects."""
    keys = documented_keys(reference, document["command"])

    assert list(document) == ["version", "command", *keys]
    for key in nested:
        value = document[key]
        assert list(value[0] if isinstance(value, list) else value) == keys[key]
