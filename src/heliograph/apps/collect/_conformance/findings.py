# SPDX-License-Identifier: Apache-2.0
"""Validation findings, deduplicated by rule, signal, name and attribute, and their baseline file.

A violation that occurs 100,000 times is a single finding with a count.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from heliograph._util.files.problems import shorten
from heliograph._util.files.reading_and_writing import decoded, read_bytes, write_bytes
from heliograph.apps.collect._conformance.expected import SignalKind
from heliograph.apps.collect._conformance.finding_levels import RULES, Level

MAX_FINDINGS: Final = 500
"""The maximum number of distinct findings, which keeps a report below 1 MB."""
_MAX_SERVICES: Final = 5
_MAX_NAME_CHARS: Final = 200
_NUMBER_OR_ID: Final = re.compile(r"[0-9a-f]{8}[0-9a-f-]*|[0-9]+")
_UNDECLARED_RULES: Final = ("missing_span ", "missing_metric ", "missing_event ")


def mask_numbers(name: str) -> str:
    """Replace the numbers and hexadecimal IDs in a name with `*`."""
    return _NUMBER_OR_ID.sub("*", name)


def normalize_key(key: str) -> str:
    """Return the form in which a finding's key and a line of a baseline are compared.

    Undeclared names such as `order 17` and `order 18` are one finding. It is named after the first
    to arrive, which may be another one in the next run.
    """
    if key.startswith("sensitive "):
        subject, _, attribute = key.rpartition(" ")
        return f"{mask_numbers(subject)} {attribute}"
    return mask_numbers(key) if key.startswith(_UNDECLARED_RULES) else key


@dataclass(slots=True)
class VerdictFinding:
    """A violation and the number of times it occurred."""

    rule: str
    signal: SignalKind
    name: str
    detail: str
    """The attribute name, if the finding concerns an attribute."""
    problem: str
    """A description of the problem, worded to follow the name."""
    fix: str
    count: int = 0
    services: list[str] = field(default_factory=list)
    trace: str | None = None
    declared: str = ""
    """Where the catalog declares the signal, as `shop.yaml:12`."""

    @property
    def level(self) -> Level:
        """The severity. An error always fails the run, and a warning only with `--strict`."""
        return RULES[self.rule][0]

    @property
    def key(self) -> str:
        """The finding's line in a baseline file."""
        return " ".join(f"{self.rule} {self.signal} {self.name} {self.detail}".split())


class Findings:
    """Collects findings. `omitted_count` counts the occurrences dropped beyond `MAX_FINDINGS`."""

    omitted_count: int

    def __init__(self) -> None:
        self._by_key: dict[tuple[str, SignalKind, str, str], VerdictFinding] = {}
        self.omitted_count = 0

    def add(
        self,
        rule: str,
        signal: SignalKind,
        name: str,
        detail: str,
        describe: Callable[[], tuple[str, str]],
        *,
        service: str,
        trace: str | None = None,
        declared: str = "",
    ) -> VerdictFinding | None:
        """Count an occurrence. `describe` returns the problem and fix, and is only called once.

        Return the finding, or None if the limit has been reached.
        """
        name = shorten(name, _MAX_NAME_CHARS)
        detail = shorten(detail, _MAX_NAME_CHARS)
        key = (rule, signal, name, detail)
        finding = self._by_key.get(key)
        if finding is None:
            if len(self._by_key) >= MAX_FINDINGS:
                self.omitted_count += 1
                return None
            finding = VerdictFinding(
                rule, signal, name, detail, *describe(), trace=trace, declared=declared
            )
            self._by_key[key] = finding
        finding.count += 1
        if len(finding.services) < _MAX_SERVICES and shorten(service) not in finding.services:
            finding.services.append(shorten(service))
        return finding

    def all(self) -> list[VerdictFinding]:
        """Return the findings sorted by signal and name, then by descending count."""
        return sorted(
            self._by_key.values(),
            key=lambda finding: (
                finding.signal,
                finding.name,
                -finding.count,
                finding.trace or "",
                finding.level,
            ),
        )


_BASELINE_HEADER: Final = (
    "# Known findings of `heliograph collect`. Remove a line once its problem is fixed.\n"
)


def read_baseline(path: Path) -> frozenset[str] | None:
    """Read a baseline of known findings, or return None if the file does not exist.

    A baseline lets a team accept existing findings and fail only on new ones. Each line is a
    finding's key, and lines that start with `#` are comments.

    Raises:
        ValueError: The file is too large, or is neither UTF-8 nor UTF-16.
    """
    try:
        text = decoded(read_bytes(path))
    except FileNotFoundError:
        return None
    except ValueError as error:
        msg = f"{path}: {error}"
        raise ValueError(msg) from error
    lines = (line.strip() for line in text.splitlines())
    return frozenset(line for line in lines if line and not line.startswith("#"))


def write_baseline(path: Path, findings: Iterable[VerdictFinding]) -> None:
    """Write a file of known findings."""
    keys = sorted({finding.key for finding in findings})
    write_bytes(path, (_BASELINE_HEADER + "".join(f"{key}\n" for key in keys)).encode())
