# SPDX-License-Identifier: Apache-2.0
"""What differs from the catalogs: one finding for each kind, signal, name and detail.

A fault that a program repeats 100,000 times is one finding with a count.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from heliograph._util.files.problems import shorten
from heliograph._util.files.reading_and_writing import write_bytes
from heliograph.apps.verdict.finding_levels import RULES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from pathlib import Path

    from heliograph.apps.verdict.expected import SignalKind
    from heliograph.apps.verdict.finding_levels import Level

LIMIT: Final = 500
"""So many different findings are kept. It keeps a report below 1 MB."""
_SERVICES: Final = 5
_NAME: Final = 200


@dataclass(slots=True)
class VerdictFinding:
    """One difference, however often it came."""

    rule: str
    signal: SignalKind
    name: str
    detail: str
    """The attribute, if it is about one."""
    problem: str
    """What is wrong, in a clause that follows the name."""
    fix: str
    count: int = 0
    services: list[str] = field(default_factory=list)
    trace: str | None = None
    declared: str = ""
    """Where the catalog declares the signal, as `shop.yaml:12`."""

    @property
    def level(self) -> Level:
        """Whether it always fails a run, or with `--strict` only."""
        return RULES[self.rule][0]

    @property
    def key(self) -> str:
        """What stands for it in a file of known findings."""
        return " ".join(f"{self.rule} {self.signal} {self.name} {self.detail}".split())


class Findings:
    """Collects findings; `left_out` counts those that were not kept, beyond `LIMIT`."""

    left_out: int

    def __init__(self) -> None:
        self._found: dict[tuple[str, SignalKind, str, str], VerdictFinding] = {}
        self.left_out = 0

    def add(
        self,
        rule: str,
        signal: SignalKind,
        name: str,
        detail: str,
        words: Callable[[], tuple[str, str]],
        *,
        service: str,
        trace: str | None = None,
        declared: str = "",
    ) -> VerdictFinding | None:
        """Count one occurrence; `words` makes the problem and the fix when it is the first.

        Return the finding; None if there are too many.
        """
        name, detail = shorten(name, _NAME), shorten(detail, _NAME)
        key = (rule, signal, name, detail)
        found = self._found.get(key)
        if found is None:
            if len(self._found) >= LIMIT:
                self.left_out += 1
                return None
            found = VerdictFinding(
                rule, signal, name, detail, *words(), trace=trace, declared=declared
            )
            self._found[key] = found
        found.count += 1
        if len(found.services) < _SERVICES and shorten(service) not in found.services:
            found.services.append(shorten(service))
        return found

    def all(self) -> list[VerdictFinding]:
        """Return the findings by signal; in each, the most frequent ones come first."""
        return sorted(
            self._found.values(),
            key=lambda each: (each.signal, each.name, -each.count, each.trace or "", each.level),
        )


_KNOWN_HEAD: Final = (
    "# Known findings of `heliograph collect`. Remove a line when its fault is fixed.\n"
)
_KNOWN_MOST: Final = 1_000_000


def read_known(path: Path) -> frozenset[str] | None:
    """Read a file of known findings; None if there is none.

    With it, a team can begin with what it has and fail for new findings only. Each line is the key
    of a finding. Lines that begin with `#` are comments. Other files are a ValueError.
    """
    try:
        with path.open(encoding="utf-8-sig") as file:
            text = file.read(_KNOWN_MOST + 1)
    except FileNotFoundError:
        return None
    except UnicodeDecodeError as error:
        msg = f"{path} is no text in UTF-8: {error.reason}"
        raise ValueError(msg) from error
    if len(text) > _KNOWN_MOST:
        msg = f"{path} has more than {_KNOWN_MOST:,} characters; it is no file of known findings"
        raise ValueError(msg)
    lines = (line.strip() for line in text.splitlines())
    return frozenset(line for line in lines if line and not line.startswith("#"))


def write_known(path: Path, findings: Iterable[VerdictFinding]) -> None:
    """Write a file of known findings."""
    keys = sorted({finding.key for finding in findings})
    write_bytes(path, (_KNOWN_HEAD + "".join(f"{key}\n" for key in keys)).encode())
