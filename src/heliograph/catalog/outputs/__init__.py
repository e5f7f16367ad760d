# SPDX-License-Identifier: Apache-2.0
"""Files that are generated from a catalog.

Each module here has one pure function `render`, which turns a document into text. `write` writes
the texts into files. `drift` finds files that are out of date, for `--check`.
"""

from __future__ import annotations

import difflib
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from heliograph._util.files.reading_and_writing import write_bytes

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

__all__ = ["Drift", "drift", "to_yaml", "visible", "write"]

# Control characters, halves of surrogate pairs, and what turns the direction of a text around.
_UNSEEN: Final = re.compile("[\x00-\x08\x0e-\x1f\x7f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
# Numbers by YAML 1.2, which PyYAML, knowing 1.1, would leave without quotation marks.
_NUMBER: Final = re.compile(r"[-+]?(\.\d+|\d+(\.\d*)?)([eE][-+]?\d+)?|0o[0-7]+|0x[0-9a-fA-F]+")


def visible(text: str) -> str:
    """Return a text from a catalog without characters that act on a terminal, a file or its reader.

    They are shown as their pictures, those without one as U+FFFD.
    """

    def picture(match: re.Match[str]) -> str:
        code = ord(match[0])
        return chr(0x2400 + code) if code < 0x20 else "\u2421" if code == 0x7F else "\ufffd"

    return _UNSEEN.sub(picture, text)


@dataclass(frozen=True, slots=True)
class Drift:
    """A file that does not hold what its catalog says."""

    path: Path
    missing: bool
    """Whether there is no such file."""
    diff: str
    """What writing it again would change, as a unified diff of at most `lines` lines."""

    def __str__(self) -> str:
        state = "is missing" if self.missing else "is out of date"
        return f"{self.path} {state}\n{self.diff}" if self.diff else f"{self.path} {state}"


def write(files: Mapping[Path, str]) -> list[Path]:
    """Write generated texts, in UTF-8; folders are made as needed.

    Returns:
        The files that changed; those that were up to date are not touched.

    Raises:
        OSError: A file cannot be read or written.
    """
    changed = []
    for path, text in files.items():
        if _read(path) != _lines(text.encode()):
            path.parent.mkdir(parents=True, exist_ok=True)
            write_bytes(path, text.encode())
            changed.append(path)
    return changed


def drift(files: Mapping[Path, str], *, lines: int = 40) -> list[Drift]:
    """Tell which files differ from what they should hold.

    Args:
        files: What each file should hold.
        lines: The longest diff to show of each; the rest is cut.

    Raises:
        OSError: A file exists and cannot be read.
    """
    found = []
    for path, text in files.items():
        held = _read(path)
        if held == _lines(text.encode()):
            continue
        if held is None:
            found.append(Drift(path, missing=True, diff=""))
            continue
        diff = list(
            difflib.unified_diff(
                held.decode(errors="replace").splitlines(),
                text.splitlines(),
                str(path),
                f"{path} as generated",
                lineterm="",
                n=1,
            )
        )
        if len(diff) > lines:
            diff[lines:] = [f"... {len(diff) - lines} more lines"]
        found.append(Drift(path, missing=False, diff="\n".join(diff)))
    return found


def _read(path: Path) -> bytes | None:
    try:
        return _lines(path.read_bytes())
    except FileNotFoundError:
        return None


def to_yaml(data: Mapping[str, Any], *comments: str) -> str:
    """Plain data as YAML, in the order given, under comment lines.

    Lists of scalars stand on one line, texts of several lines as blocks.

    Raises:
        ImportError: PyYAML is not installed.
    """
    import yaml

    class Dumper(yaml.SafeDumper):
        """With representers of its own."""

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


def _lines(text: bytes) -> bytes:
    """Return the text with Unix's line ends: git may have written Windows' into the folder."""
    return text.replace(b"\r\n", b"\n")
