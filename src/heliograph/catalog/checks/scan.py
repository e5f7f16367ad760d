# SPDX-License-Identifier: Apache-2.0
"""Compare Python source with catalogs: find events that only one of them has, or only handlers.

`events_in_source` finds the events in the source. This module compares them with the catalogs.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from heliograph._util.files.problems import Where, did_you_mean
from heliograph.catalog.checks import python_modules as _sources
from heliograph.catalog.checks.events_in_source import executions
from heliograph.catalog.checks.lint import LEVELS, LintFinding, refuse_unknown_rules

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from pathlib import Path

    from heliograph.catalog.checks.events_in_source import Execution
    from heliograph.catalog.checks.lint import Level
    from heliograph.catalog.model import Deprecation, Document

SCAN_RULES: Final[dict[str, tuple[Level, str]]] = {
    "unreadable-source": ("error", "A file is not Python, or not readable"),
    "unknown-event": ("error", "An event is executed that no catalog declares"),
    "unknown-span": ("error", "A span is opened that no catalog declares"),
    "unexecuted-handler": ("error", "A handler is attached to an event that nothing executes"),
    "deprecated-event": ("warning", "An event or span is executed that its catalog deprecates"),
    "unexecuted-event": ("warning", "A catalogued event or span that nothing executes"),
    "dynamic-event": ("info", "A name is only known when the program runs"),
}
"""Level and meaning of each rule of a scan."""


@dataclass(frozen=True, slots=True)
class Scan:
    """The result of a scan."""

    files: tuple[str, ...]
    executions: tuple[Execution, ...]
    findings: tuple[LintFinding, ...]
    """Gravest first, then by place."""


def scan(
    sources: Iterable[str | Path],
    documents: Iterable[Document],
    complete: Collection[str] | None = None,
    ignore: Iterable[str] = (),
) -> Scan:
    """Find where Python source and catalogs disagree. The source is read, never run.

    `complete` names the catalogs whose every event the source should execute. None means those of
    which it executes at least one. `ignore` is as for `lint`.
    """
    ignored = frozenset(ignore)
    refuse_unknown_rules(ignored, SCAN_RULES)
    modules, unreadable = _sources.read(sources)
    everything = executions(modules)
    found = tuple(each for each in everything if each.kind != "handler")
    known = _DeclaredNames(documents)
    findings = [
        _finding("unreadable-source", each.file, f"{each.file}: {each.reason}", _at(each))
        for each in unreadable
    ]
    for execution in found:
        findings.extend(known.judge(execution))
    findings.extend(known.unexecuted(found, complete))
    findings.extend(known.unexecuted_handlers(everything))
    kept = [
        each for each in findings if ignored.isdisjoint((each.rule, f"{each.rule}:{each.subject}"))
    ]
    return Scan(
        files=tuple(module.file for module in modules),
        executions=found,
        findings=tuple(sorted(kept, key=_rank)),
    )


def _at(place: Execution | _sources.Unreadable) -> Where:
    return Where(place.file, place.line, place.column, "")


def _finding(rule: str, subject: str, message: str, where: Where | None) -> LintFinding:
    return LintFinding(SCAN_RULES[rule][0], rule, subject, message, where)


def _rank(finding: LintFinding) -> tuple[int, str, int, int, str]:
    where = finding.where or Where("", 0, 0, "")
    return (LEVELS.index(finding.level), where.file, where.line, where.column, finding.subject)


class _DeclaredNames:
    """What the catalogs declare, by name."""

    def __init__(self, documents: Iterable[Document]) -> None:
        self._documents = list(documents)
        self._events = {
            name: event for each in self._documents for name, event in each.events.items()
        }
        self._spans = {name: span for each in self._documents for name, span in each.spans.items()}

    def judge(self, execution: Execution) -> Iterator[LintFinding]:
        name = execution.name
        what = execution.kind
        declared = self._events if what == "event" else self._spans
        if execution.dynamic:
            if not execution.used:
                return
            if any(_matcher(name).fullmatch(each) for each in declared):
                message = f"the {what} {name!r} is only known when the program runs"
                yield _finding("dynamic-event", name, message, _at(execution))
                return
        entry = declared.get(name)
        if entry is None:
            if not execution.certain:
                return
            yield _finding(f"unknown-{what}", name, self._unknown(execution), _at(execution))
        elif entry.deprecated is not None:
            message = f"the {what} {name!r} is deprecated{_fix(entry.deprecated)}"
            yield _finding("deprecated-event", name, message, _at(execution))

    def _unknown(self, execution: Execution) -> str:
        name, what = execution.name, execution.kind
        verb = "matches nothing in any" if execution.dynamic else "is in no"
        if what == "event" and name in self._spans:
            fix = "a span has that name: open it, or execute its start, stop or exception"
        elif what == "span" and name in self._events:
            fix = "a point event has that name: execute it, or declare it under 'spans'"
        else:
            names = self._events if what == "event" else self._spans
            fix = did_you_mean(name, names, otherwise="declare it, or name the catalog that does")
        return f"the {what} {name!r} {verb} catalog; {fix}"

    def unexecuted(
        self, found: Iterable[Execution], complete: Collection[str] | None
    ) -> Iterator[LintFinding]:
        """Yield the entries that nothing executes, spans as one each."""
        used = [execution for execution in found if execution.used]
        executed = set(self._executed(used))
        for document in self._documents:
            expected = set(document.events)
            if complete is None:
                asked = not expected.isdisjoint(executed)
            else:
                asked = document.name in complete
            if not asked:
                continue
            for span in document.spans.values():
                names = {event.name for event in span.events}
                expected -= names
                if names.isdisjoint(executed) and span.deprecated is None:
                    message = f"nothing opens the span {span.name!r}"
                    yield _finding("unexecuted-event", span.name, message, span.where)
            for name in expected - executed:
                event = document.events[name]
                if event.deprecated is None:
                    message = f"nothing executes the event {name!r}"
                    yield _finding("unexecuted-event", name, message, event.where)

    def unexecuted_handlers(self, found: Iterable[Execution]) -> Iterator[LintFinding]:
        """Yield the handlers of events that neither a catalog nor the source has."""
        handlers = [each for each in found if each.kind == "handler" and not each.dynamic]
        used = [each for each in found if each.kind != "handler" and each.used]
        executed = {name for each in used for name in _names(each)}
        patterns = [_matcher(name) for name in executed if "*" in name and name.strip("*.")]
        anything = any(not name.strip("*.") for name in executed)
        for handler in handlers:
            name = handler.name
            event = self._events.get(name)
            if (event is not None and event.alias_of is None) or name in executed:
                continue
            if any(pattern.fullmatch(name) for pattern in patterns):
                continue
            if event is not None:
                fix = f"it is called {event.alias_of!r} now"
            else:
                present = [each for each, spec in self._events.items() if spec.alias_of is None]
                fix = did_you_mean(name, [*present, *executed])
            if anything and not fix:
                continue  # it may be executed under a name that is only known at run time
            message = f"nothing executes the event {name!r}, to which a handler is attached"
            yield _finding(
                "unexecuted-handler", name, f"{message}{fix and f'; {fix}'}", _at(handler)
            )

    def _executed(self, used: Iterable[Execution]) -> Iterator[str]:
        for execution in used:
            names = _names(execution)
            if execution.dynamic:
                # Any of these events may be executed here.
                known = bool(execution.name.strip("*."))
                matchers = [_matcher(name) for name in names if known]
                yield from (
                    name
                    for name in self._events
                    if any(matcher.fullmatch(name) for matcher in matchers)
                )
            else:
                yield from names


def _names(execution: Execution) -> list[str]:
    """Return the events that an execution is, a span's three."""
    if execution.kind == "event":
        return [execution.name]
    return [f"{execution.name}.{last}" for last in ("start", "stop", "exception")]


def _matcher(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, pattern.split("*"))))


def _fix(deprecated: Deprecation) -> str:
    return f"; use {deprecated.renamed_to!r}" if deprecated.renamed_to else f": {deprecated.note}"
