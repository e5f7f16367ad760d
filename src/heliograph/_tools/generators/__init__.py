# SPDX-License-Identifier: Apache-2.0
"""Code and file generation from catalogs.

Each generator module has a pure function `render` that converts a document to text. `write` saves
the results, and `drift` finds outdated files for `--check`.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

lazy import yaml

from heliograph._util.files.reading_and_writing import write_bytes

__all__ = ["Drift", "drift", "to_yaml", "visible", "write"]

# Control characters, bidirectional overrides and lone surrogates.
_UNSAFE_CHARACTERS: Final = re.compile(
    "[\x00-\x08\x0e-\x1f\x7f\u202a-\u202e\u2066-\u2069\ud800-\udfff]"
)
# Strings that YAML 1.2 reads as numbers. PyYAML implements YAML 1.1 and wouldn't quote them all.
_NUMBER: Final = re.compile(r"[-+]?(\.\d+|\d+(\.\d*)?)([eE][-+]?\d+)?|0o[0-7]+|0x[0-9a-fA-F]+")


def visible(text: str) -> str:
    """Sanitize catalog text by replacing characters that could affect a terminal or hide content.

    Control characters become their Unicode control pictures, and the others become U+FFFD.
    """

    def replacement(match: re.Match[str]) -> str:
        code = ord(match[0])
        return chr(0x2400 + code) if code < 0x20 else "\u2421" if code == 0x7F else "\ufffd"

    return _UNSAFE_CHARACTERS.sub(replacement, text)


@dataclass(frozen=True, slots=True)
class Drift:
    """A generated file that is missing or out of date."""

    path: Path
    missing: bool
    """Whether the file doesn't exist."""
    diff: str
    """A unified diff of what regenerating would change, possibly truncated."""

    def __str__(self) -> str:
        state = "is missing" if self.missing else "is out of date"
        return f"{self.path} {state}\n{self.diff}" if self.diff else f"{self.path} {state}"


def write(files: Mapping[Path, str]) -> list[Path]:
    """Write generated files in UTF-8, creating directories as needed.

    Returns:
        The files that changed. Files that are up to date are not touched.

    Raises:
        OSError: A file cannot be read or written.
    """
    changed = []
    for path, text in files.items():
        # Only regular files are compared, because reading a pipe such as /dev/stdout would block.
        if not path.is_file() or _read(path) != _normalize_newlines(text.encode()):
            path.parent.mkdir(parents=True, exist_ok=True)
            write_bytes(path, text.encode())
            changed.append(path)
    return changed


def drift(files: Mapping[Path, str], *, lines: int = 40) -> list[Drift]:
    """Return the files whose contents differ from the generated text.

    Args:
        files: The expected contents by path.
        lines: Maximum number of diff lines per file. Longer diffs are truncated.

    Raises:
        OSError: A file exists and cannot be read.
    """
    drifts = []
    for path, text in files.items():
        actual = _read(path)
        if actual == _normalize_newlines(text.encode()):
            continue
        if actual is None:
            drifts.append(Drift(path, missing=True, diff=""))
            continue
        diff = list(
            difflib.unified_diff(
                actual.decode(errors="replace").splitlines(),
                text.splitlines(),
                str(path),
                f"{path} as generated",
                lineterm="",
                n=1,
            )
        )
        if len(diff) > lines:
            diff[lines:] = [f"... {len(diff) - lines} more lines"]
        drifts.append(Drift(path, missing=False, diff="\n".join(diff)))
    return drifts


def _read(path: Path) -> bytes | None:
    try:
        return _normalize_newlines(path.read_bytes())
    except FileNotFoundError:
        return None


def to_yaml(data: Mapping[str, Any], *comments: str) -> str:
    """Serialize plain data as YAML in its original key order, below a comment header.

    Lists of scalars use flow style, and multiline strings use block style.

    Raises:
        ImportError: PyYAML is not installed.
    """

    class Dumper(yaml.SafeDumper):
        """A subclass, so that the custom representers don't affect `SafeDumper`."""

    def represent_list(dumper: yaml.SafeDumper, items: list[Any]) -> yaml.Node:
        flow = not any(isinstance(item, list | dict) for item in items)
        return dumper.represent_sequence("tag:yaml.org,2002:seq", items, flow_style=flow)

    def represent_str(dumper: yaml.SafeDumper, text: str) -> yaml.Node:
        style = "|" if "\n" in text else "'" if _NUMBER.fullmatch(text) else None
        return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)

    Dumper.add_representer(list, represent_list)
    Dumper.add_representer(str, represent_str)
    body: str = yaml.dump(data, Dumper=Dumper, sort_keys=False, allow_unicode=True, width=10_000)
    return "".join(f"# {comment}\n" for comment in comments) + body


def _normalize_newlines(text: bytes) -> bytes:
    """Convert CRLF to LF, because Git may check files out with Windows line endings."""
    return text.replace(b"\r\n", b"\n")
