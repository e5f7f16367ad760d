# SPDX-License-Identifier: Apache-2.0
"""Compare Python source with catalogs to find undeclared events, unused events and dead handlers.

`events_in_source` performs the static analysis, and this module turns its results into findings.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from heliograph._util.files.problems import Where, did_you_mean
from heliograph.catalog.checks import python_modules as _sources
from heliograph.catalog.checks.events_in_source import executions
from heliograph.catalog.checks.lint import LEVELS, LintFinding, check_rule_names

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator
    from pathlib import Path

    from heliograph.catalog.checks.events_in_source import Execution
    from heliograph.catalog.checks.lint import Level
    from heliograph.catalog.model import Deprecation, Document

SCAN_RULES: Final[dict[str, tuple[Level, str]]] = {
    "unreadable-source": ("error", "A file is unreadable or is not valid Python"),
    "unknown-event": ("error", "An emitted event is not declared in any catalog"),
    "unknown-span": ("error", "An opened span is not declared in any catalog"),
    "unexecuted-handler": ("error", "A handler is attached to an event that is never emitted"),
    "deprecated-event": ("warning", "A deprecated event or span is emitted"),
    "unexecuted-event": ("warning", "A declared event or span is never emitted"),
    "dynamic-event": ("info", "A name is only known at run time"),
}
"""The level and description of each scan rule."""


@dataclass(frozen=True, slots=True)
class Scan:
    """The result of a scan."""

    files: tuple[str, ...]
    executions: tuple[Execution, ...]
    findings: tuple[LintFinding, ...]
    """Sorted by level, most severe first, and then by location."""


def scan(
    sources: Iterable[str | Path],
    documents: Iterable[Document],
    complete: Collection[str] | None = None,
    ignore: Iterable[str] = (),
) -> Scan:
    """Find mismatches between Python source and catalogs, without running the source.

    Args:
        sources: The files and directories to scan.
        documents: The catalogs that declare the events.
        complete: Names of the catalogs whose events must all be emitted by the source. None
            selects the catalogs from which the source emits at least one event.
        ignore: Findings to suppress, as for `lint`.
    """
    ignored = frozenset(ignore)
    check_rule_names(ignored, SCAN_RULES)
    modules, unreadable = _sources.read(sources)
    everything = executions(modules)
    found = tuple(each for each in everything if each.kind != "handler")
    known = _DeclaredNames(documents)
    findings = [
        _create_finding(
            "unreadable-source", each.file, f"{each.file}: {each.reason}", _get_location(each)
        )
        for each in unreadable
    ]
    for execution in found:
        findings.extend(known.check(execution))
    findings.extend(known.find_unemitted(found, complete))
    findings.extend(known.unexecuted_handlers(everything))
    reported = [
        each for each in findings if ignored.isdisjoint((each.rule, f"{each.rule}:{each.subject}"))
    ]
    return Scan(
        files=tuple(module.file for module in modules),
        executions=found,
        findings=tuple(sorted(reported, key=_sort_key)),
    )


def _get_location(site: Execution | _sources.Unreadable) -> Where:
    return Where(site.file, site.line, site.column, "")


def _create_finding(rule: str, subject: str, message: str, where: Where | None) -> LintFinding:
    return LintFinding(SCAN_RULES[rule][0], rule, subject, message, where)


def _sort_key(finding: LintFinding) -> tuple[int, str, int, int, str]:
    where = finding.where or Where("", 0, 0, "")
    return (LEVELS.index(finding.level), where.file, where.line, where.column, finding.subject)


class _DeclaredNames:
    """An index of the events and spans that the catalogs declare."""

    def __init__(self, documents: Iterable[Document]) -> None:
        self._documents = list(documents)
        self._events = {
            name: event for each in self._documents for name, event in each.events.items()
        }
        self._spans = {name: span for each in self._documents for name, span in each.spans.items()}

    def check(self, execution: Execution) -> Iterator[LintFinding]:
        name = execution.name
        noun = execution.kind
        declared = self._events if noun == "event" else self._spans
        if execution.dynamic:
            if not execution.used:
                return
            if any(_compile_pattern(name).fullmatch(each) for each in declared):
                message = f"the {noun} {name!r} is only known at run time"
                yield _create_finding("dynamic-event", name, message, _get_location(execution))
                return
        entry = declared.get(name)
        if entry is None:
            if not execution.certain:
                return
            yield _create_finding(
                f"unknown-{noun}",
                name,
                self._undeclared_message(execution),
                _get_location(execution),
            )
        elif entry.deprecated is not None:
            message = f"the {noun} {name!r} is deprecated{_deprecation_hint(entry.deprecated)}"
            yield _create_finding("deprecated-event", name, message, _get_location(execution))

    def _undeclared_message(self, execution: Execution) -> str:
        name, noun = execution.name, execution.kind
        verb = "matches nothing in any" if execution.dynamic else "is not declared in any"
        if noun == "event" and name in self._spans:
            fix = "that name is a span: open it, or emit its start, stop or exception event"
        elif noun == "span" and name in self._events:
            fix = "that name is a point event: emit it, or declare it under 'spans'"
        else:
            names = self._events if noun == "event" else self._spans
            fix = did_you_mean(
                name, names, otherwise="declare it, or specify the catalog that does"
            )
        return f"the {noun} {name!r} {verb} catalog; {fix}"

    def find_unemitted(
        self, found: Iterable[Execution], complete: Collection[str] | None
    ) -> Iterator[LintFinding]:
        """Yield a finding for each declared event or span that is never emitted."""
        used = [execution for execution in found if execution.used]
        executed = set(self._iter_emitted_names(used))
        for document in self._documents:
            expected = set(document.events)
            if complete is None:
                must_be_complete = not expected.isdisjoint(executed)
            else:
                must_be_complete = document.name in complete
            if not must_be_complete:
                continue
            for span in document.spans.values():
                names = {event.name for event in span.events}
                expected -= names
                if names.isdisjoint(executed) and span.deprecated is None:
                    message = f"the span {span.name!r} is never opened"
                    yield _create_finding("unexecuted-event", span.name, message, span.where)
            for name in expected - executed:
                event = document.events[name]
                if event.deprecated is None:
                    message = f"the event {name!r} is never emitted"
                    yield _create_finding("unexecuted-event", name, message, event.where)

    def unexecuted_handlers(self, found: Iterable[Execution]) -> Iterator[LintFinding]:
        """Yield a finding for each handler whose event is neither declared nor emitted."""
        handlers = [
            each for each in found if each.kind == "handler" and each.certain and not each.dynamic
        ]
        used = [each for each in found if each.kind != "handler" and each.used]
        executed = {name for each in used for name in _event_names(each)}
        patterns = [_compile_pattern(name) for name in executed if "*" in name and name.strip("*.")]
        has_wildcard = any(not name.strip("*.") for name in executed)
        for handler in handlers:
            name = handler.name
            event = self._events.get(name)
            if (event is not None and event.alias_of is None) or name in executed:
                continue
            if any(pattern.fullmatch(name) for pattern in patterns):
                continue
            if event is not None:
                fix = f"it was renamed to {event.alias_of!r}"
            else:
                present = [each for each, spec in self._events.items() if spec.alias_of is None]
                fix = did_you_mean(name, [*present, *executed])
            if has_wildcard and not fix:
                continue  # the event may be emitted under a dynamic name
            message = f"a handler is attached to the event {name!r}, which is never emitted"
            yield _create_finding(
                "unexecuted-handler", name, f"{message}{fix and f'; {fix}'}", _get_location(handler)
            )

    def _iter_emitted_names(self, used: Iterable[Execution]) -> Iterator[str]:
        for execution in used:
            names = _event_names(execution)
            if execution.dynamic:
                # A dynamic name counts as emitting every event that it could match.
                known = bool(execution.name.strip("*."))
                matchers = [_compile_pattern(name) for name in names if known]
                yield from (
                    name
                    for name in self._events
                    if any(matcher.fullmatch(name) for matcher in matchers)
                )
            else:
                yield from names


def _event_names(execution: Execution) -> list[str]:
    """Return the event names that a call site emits, which is three names for a span."""
    if execution.kind == "event":
        return [execution.name]
    return [f"{execution.name}.{last}" for last in ("start", "stop", "exception")]


def _compile_pattern(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, pattern.split("*"))))


def _deprecation_hint(deprecated: Deprecation) -> str:
    return f"; use {deprecated.renamed_to!r}" if deprecated.renamed_to else f": {deprecated.note}"
