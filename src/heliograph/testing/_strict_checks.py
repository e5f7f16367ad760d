# SPDX-License-Identifier: Apache-2.0
"""Validation of emitted events against their catalogs, with the line that emitted each one."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType
from typing import Any, Final, NamedTuple

from heliograph import default
from heliograph._core import declared_catalogs
from heliograph._core.module_policy import CATALOG_VARIABLE
from heliograph.catalog import Catalog
from heliograph.catalog._find import with_embedded
from heliograph.catalog._patterns import suggest
from heliograph.testing._event_matching import matcher

# Bounds memory when code generates event names, and keeps the report readable.
MAX_FINDINGS: Final = 1000
MAX_LISTED: Final = 30
MAX_BUFFERED_EVENTS: Final = 100_000

_DISPATCH_MODULES: Final = ("heliograph._core.", "heliograph.testing.")


class SourceLine(NamedTuple):
    """The line of code that emitted an event."""

    file: str
    line: int


_UNKNOWN_LINE: Final = SourceLine("", 0)  # the emitter is not Python code


@dataclass(frozen=True, slots=True)
class _StrictFinding:
    event: str
    problems: tuple[str, ...]
    location: str


@dataclass(slots=True)
class Findings:
    """The catalog violations of one test, or those outside any test.

    Any thread may add to it without a lock. Concurrent additions of the same finding may undercount
    it, but never lose it.
    """

    counts: dict[_StrictFinding, int] = field(default_factory=dict)
    lenient: Sequence[Callable[[str], bool]] = ()
    """Predicates for events that `add` ignores, so that they don't count toward `MAX_FINDINGS`."""

    def exempts(self, event: str) -> bool:
        return any(allows(event) for allows in self.lenient)

    def add(self, event: str, problems: Iterable[str], location: str) -> None:
        if self.exempts(event):
            return
        finding = _StrictFinding(event, tuple(problems), location)
        if finding in self.counts or len(self.counts) < MAX_FINDINGS:
            self.counts[finding] = self.counts.get(finding, 0) + 1

    def merge(self, counts: Mapping[_StrictFinding, int]) -> None:
        """Merge findings from elsewhere. A finding in both keeps the higher count."""
        for finding, times in counts.items():
            if finding in self.counts or len(self.counts) < MAX_FINDINGS:
                self.counts[finding] = max(times, self.counts.get(finding, 0))

    def dump(self) -> list[tuple[str, list[str], str, int]]:
        """Serialize the findings, so that a pytest-xdist worker can send them."""
        return [
            (finding.event, list(finding.problems), finding.location, times)
            for finding, times in self.counts.copy().items()
        ]

    def load(self, dumped: Iterable[tuple[str, list[str], str, int]]) -> None:
        """Merge what `dump` has returned in another process."""
        for event, problems, location, times in dumped:
            self.merge({_StrictFinding(event, tuple(problems), location): times})

    def take(self, lenient: Sequence[Callable[[str], bool]] = ()) -> Findings:
        """Remove all findings, and return those whose event no predicate in `lenient` accepts."""
        counts = self.counts
        self.counts = {}
        return Findings(
            {
                finding: times
                for finding, times in counts.items()
                if not any(allows(finding.event) for allows in lenient)
            }
        )

    def report(self, verb: str = "emitted") -> str:
        """Return a report of the findings, or an empty string if there are none."""
        counted = list(self.counts.items())
        if not counted:
            return ""
        lines = [f"{verb}, but not as the catalog declares:"]
        for finding, times in counted[:MAX_LISTED]:
            repeats = f" ({times} times)" if times > 1 else ""
            lines.append(f"{finding.event}, {verb} at {finding.location}{repeats}")
            lines += [f"  {problem}" for problem in finding.problems]
        if len(counted) > MAX_LISTED:
            lines.append(f"and {len(counted) - MAX_LISTED} more")
        return "\n".join(lines)


class RunObserver:
    """Records the event names of a test run and, if `strict`, validates the events."""

    def __init__(self, catalog: Catalog, *, strict: bool, root: Path) -> None:
        self.emitted: set[str] = set()
        self.outside: Findings = Findings()  # violations outside any test
        self.current: Findings | None = None  # violations in the running test, from any thread
        self.asserted: Findings = Findings()  # undeclared names that tests look for
        self._catalog = catalog
        self._with_modules = (0, catalog)  # the standalone module count, and the merged catalog
        self._strict = strict
        self._root = root

    def observe(
        self,
        event: object,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        *,
        origin: SourceLine | None = None,
    ) -> None:
        """Record an event. `origin` is the line that emitted it, if that was earlier."""
        # pytest-xdist can't send a subclass of `str`, such as an enum. Any other value, such as a
        # handle that was passed to `execute`, is reported as an undeclared event.
        event = str.__str__(event) if isinstance(event, str) else repr(event)
        catalog = self._current_catalog()
        if event in catalog.events:
            self.emitted.add(event)
        if not self._strict:
            return
        try:
            violations = catalog.check(event, measurements, metadata)
        except Exception as failure:  # noqa: BLE001 - a mapping or value of any class may raise anything
            problems = [f"can't be checked: {type(failure).__name__}: {failure}"]
        else:
            if not violations:
                return
            problems = [str(violation) for violation in violations]
        declared = catalog.events.get(event)
        if declared is not None and declared.where is not None and declared.where.line:
            problems.append(
                f"declared at {self.shorten(declared.where.file)}:{declared.where.line}"
            )
        findings = self.outside if self.current is None else self.current
        findings.add(event, problems, self._format_location(origin or _find_origin()))

    def check_asserted(self, pattern: str) -> None:
        """Record a name or pattern that matches nothing, if its namespace has a catalog."""
        if self.current is not None and self.current.exempts(pattern):
            return
        pattern = str.__str__(pattern)  # pytest-xdist can't send an enum
        catalog = self._current_catalog()
        prefix = pattern.partition(".")[0] + "."
        declared = [name for name in (*catalog.events, *catalog.spans) if name.startswith(prefix)]
        if declared and not any(map(matcher(pattern), declared)):
            problem = f"no catalog declares it; {suggest(pattern, declared)}"
            self.asserted.add(pattern, [problem], self._format_location(_find_origin()))

    def _current_catalog(self) -> Catalog:
        """Return the run's catalogs, plus those of the generated modules used so far."""
        count, catalog = self._with_modules
        if count != len(embedded := [*declared_catalogs.declared.values()]):
            catalog = Catalog(with_embedded(self._catalog.documents, embedded))
            self._with_modules = (len(embedded), catalog)
        return catalog

    def _format_location(self, origin: SourceLine) -> str:
        if origin == _UNKNOWN_LINE:
            return "an unknown location"
        return f"{self.shorten(origin.file)}:{origin.line}"

    def shorten(self, file: str) -> str:
        """Return a file's path relative to the root directory, if it is inside it."""
        path = Path(file)
        return str(path.relative_to(self._root)) if path.is_relative_to(self._root) else file


class EventBuffer:
    """Holds the events that are emitted before the catalogs are loaded, from its creation on."""

    def __init__(self) -> None:
        self._events: list[tuple[str, Mapping[str, Any], Mapping[str, Any], SourceLine]] = []
        self._observation = default().observe(self._append)

    def close(self) -> None:
        """Stop collecting events."""
        self._observation.close()

    def replay(self, observer: RunObserver) -> None:
        """Pass the collected events to `observer`, and release them."""
        for event, measurements, metadata, origin in self._events:
            observer.observe(event, measurements, metadata, origin=origin)
        self._events.clear()

    def _append(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        if len(self._events) < MAX_BUFFERED_EVENTS:
            self._events.append(
                (event, _snapshot(measurements), _snapshot(metadata), _find_origin())
            )


def _snapshot(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Copy a dict, which the emitter may reuse. Reading any other mapping could raise."""
    return values.copy() if type(values) is dict else values


def _find_origin() -> SourceLine:
    """Return the line that emitted the event that is being observed."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and _is_dispatch_module(frame.f_globals):
        frame = frame.f_back
    return _UNKNOWN_LINE if frame is None else SourceLine(frame.f_code.co_filename, frame.f_lineno)


def _is_dispatch_module(namespace: Mapping[str, Any]) -> bool:
    """Return whether these are the globals of a module that only passes events on."""
    is_standalone = declared_catalogs.is_catalog(namespace.get(CATALOG_VARIABLE))
    return is_standalone or namespace.get("__name__", "").startswith(_DISPATCH_MODULES)
