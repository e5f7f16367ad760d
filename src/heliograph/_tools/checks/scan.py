# SPDX-License-Identifier: Apache-2.0
"""Compare Python source with catalogs to find undeclared events, unused events and dead handlers.

`events_in_source` performs the static analysis, and this module turns its results into findings.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heliograph._tools.checks import python_modules
from heliograph._tools.checks.events_in_source import Execution, executions
from heliograph._tools.checks.lint import LEVELS, Level, LintFinding, check_rule_names
from heliograph._util.files.problems import Where, did_you_mean
from heliograph.catalog._find import find_referenced_modules, with_embedded
from heliograph.catalog._model import Deprecation, Document, EventSpec, SpanSpec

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
    modules, unreadable = python_modules.read(sources)
    sites = executions(modules)
    emissions = tuple(site for site in sites if site.kind != "handler")
    handlers = [site for site in sites if site.kind == "handler"]
    used_emissions = [site for site in emissions if site.used]
    documents = list(documents)
    declarations = _DeclaredNames(documents)
    # A handler may also listen to a library whose only catalog is in its generated module.
    libraries = find_referenced_modules(documents, (handler.name for handler in handlers))
    attachable = _DeclaredNames(with_embedded(documents, libraries))

    findings = []
    for source in unreadable:
        message = f"{source.file}: {source.reason}"
        location = _get_location(source)
        findings.append(_create_finding("unreadable-source", source.file, message, location))
    for emission in emissions:
        findings.extend(declarations.check(emission))
    findings.extend(declarations.find_unemitted(used_emissions, complete))
    findings.extend(attachable.find_dead_handlers(handlers, used_emissions))

    reported = [
        finding
        for finding in findings
        if ignored.isdisjoint((finding.rule, f"{finding.rule}:{finding.subject}"))
    ]
    return Scan(
        files=tuple(module.file for module in modules),
        executions=emissions,
        findings=tuple(sorted(reported, key=_sort_key)),
    )


def _get_location(site: Execution | python_modules.Unreadable) -> Where:
    return Where(site.file, site.line, site.column, "")


def _create_finding(rule: str, subject: str, message: str, where: Where | None) -> LintFinding:
    return LintFinding(SCAN_RULES[rule][0], rule, subject, message, where)


def _sort_key(finding: LintFinding) -> tuple[int, str, int, int, str]:
    where = finding.where or Where("", 0, 0, "")
    return (LEVELS.index(finding.level), where.file, where.line, where.column, finding.subject)


class _DeclaredNames:
    """An index of the events and spans that the catalogs declare."""

    def __init__(self, documents: Iterable[Document]) -> None:
        self._documents: list[Document] = list(documents)
        self._events: dict[str, EventSpec] = {}
        self._spans: dict[str, SpanSpec] = {}
        for document in self._documents:
            self._events.update(document.events)
            self._spans.update(document.spans)

    def check(self, execution: Execution) -> Iterator[LintFinding]:
        name = execution.name
        noun = execution.kind
        declared = self._events if noun == "event" else self._spans
        if execution.dynamic:
            if not execution.used:
                return
            if any(map(_compile_pattern(name).fullmatch, declared)):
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
        self, emissions: Iterable[Execution], complete: Collection[str] | None
    ) -> Iterator[LintFinding]:
        """Yield a finding for each declared event or span that is never emitted."""
        emitted = set(self._iter_emitted_names(emissions))
        for document in self._documents:
            expected = set(document.events)
            if complete is None:
                must_be_complete = not expected.isdisjoint(emitted)
            else:
                must_be_complete = document.name in complete
            if not must_be_complete:
                continue
            for span in document.spans.values():
                names = {event.name for event in span.events}
                expected -= names
                if names.isdisjoint(emitted) and span.deprecated is None:
                    message = f"the span {span.name!r} is never opened"
                    yield _create_finding("unexecuted-event", span.name, message, span.where)
            for name in expected - emitted:
                event = document.events[name]
                if event.deprecated is None:
                    message = f"the event {name!r} is never emitted"
                    yield _create_finding("unexecuted-event", name, message, event.where)

    def find_dead_handlers(
        self, handlers: Iterable[Execution], emissions: Iterable[Execution]
    ) -> Iterator[LintFinding]:
        """Yield a finding for each handler whose event is neither declared nor emitted."""
        declared = [name for name, event in self._events.items() if event.alias_of is None]
        emitted = {name for emission in emissions for name in _event_names(emission)}
        patterns = [_compile_pattern(name) for name in emitted if _is_partly_known(name)]
        may_emit_anything = not all(map(_is_partly_known, emitted))
        for handler in handlers:
            name = handler.name
            if handler.dynamic or not handler.certain:
                continue
            if name in declared or any(pattern.fullmatch(name) for pattern in patterns):
                continue
            if name in self._events:
                hint = f"it was renamed to {self._events[name].alias_of!r}"
            else:
                hint = did_you_mean(name, [*declared, *emitted])
            message = f"a handler is attached to the event {name!r}, which is never emitted"
            if hint:
                message += f"; {hint}"
            elif may_emit_anything:
                continue  # nothing suggests a typo, and a dynamic name may match
            yield _create_finding("unexecuted-handler", name, message, _get_location(handler))

    def _iter_emitted_names(self, emissions: Iterable[Execution]) -> Iterator[str]:
        for emission in emissions:
            if not emission.dynamic:
                yield from _event_names(emission)
            elif _is_partly_known(emission.name):
                # A dynamic name counts as emitting every event that it could match.
                for name in _event_names(emission):
                    yield from filter(_compile_pattern(name).fullmatch, self._events)


def _is_partly_known(name: str) -> bool:
    """Return whether a name consists of more than wildcards."""
    return bool(name.strip("*."))


def _event_names(execution: Execution) -> list[str]:
    """Return the event names that a call site emits, which is three names for a span."""
    if execution.kind == "event":
        return [execution.name]
    return [f"{execution.name}.{last}" for last in ("start", "stop", "exception")]


def _compile_pattern(pattern: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, pattern.split("*"))))


def _deprecation_hint(deprecated: Deprecation) -> str:
    return f"; use {deprecated.renamed_to!r}" if deprecated.renamed_to else f": {deprecated.note}"
