# SPDX-License-Identifier: Apache-2.0
"""The validation report, as terminal lines, JSON or JUnit XML.

Findings are grouped by span, metric or log event, with one line for each problem and its fix.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from itertools import groupby
from typing import Any, Final, Literal
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from heliograph.apps.collect._conformance.expected import Expected, SignalKind
from heliograph.apps.collect._conformance.findings import (
    MAX_FINDINGS,
    VerdictFinding,
    normalize_key,
)
from heliograph.apps.collect._conformance.validator import Validator, declaration_location
from heliograph.apps.collect._terminal_text import Line, sanitize_for_terminal

type Result = Literal["passed", "failed", "nothing"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of a validation run."""

    result: Result
    """`nothing` if no telemetry that could be validated was received."""
    findings: tuple[VerdictFinding, ...]
    baselined: tuple[VerdictFinding, ...] = ()
    stale_baseline: tuple[str, ...] = ()
    """Baseline entries that no longer match a finding. It is empty unless the run is complete."""
    is_complete: bool = True
    """Whether the run finished, received telemetry and recorded all of its findings."""
    signals: tuple[Expected, ...] = ()
    absent: tuple[Expected, ...] = ()
    received: Mapping[str, int] = field(default_factory=dict)
    refused: Mapping[int, int] = field(default_factory=dict)
    """The number of rejected or incomplete requests by HTTP status code."""
    omitted_count: int = 0
    run_errors: tuple[str, ...] = ()
    run_warnings: tuple[str, ...] = ()
    strict: bool = False
    """Whether warnings fail the run."""


def conclude(
    validator: Validator,
    *,
    strict: bool = False,
    coverage: bool = False,
    exceptions: bool = False,
    known: Collection[str] = (),
    filtered: bool = False,
    refused: Mapping[int, int] | None = None,
    refusal: object = None,
    run_errors: Iterable[str] = (),
) -> Outcome:
    """Return the outcome of a run after the validator has received its last batch.

    Args:
        validator: The validator with the run's findings.
        strict: Whether warnings and refused requests fail the run.
        coverage: Whether a declared signal that wasn't received is a finding.
        exceptions: Whether `coverage` includes the log events of exceptions.
        known: The lines of the baseline.
        filtered: Whether only some names were validated.
        refused: The number of rejected requests by HTTP status. Senders retry those with 503.
        refusal: The description of the last rejected request.
        run_errors: Reasons to fail the run regardless of its findings.
    """
    received_findings = validator.findings.all()
    is_empty = not validator.validated_count and not received_findings
    lost_count = sum(
        count
        for status, count in (refused or {}).items()
        if status != HTTPStatus.SERVICE_UNAVAILABLE
    )
    all_errors = list(run_errors)
    run_warnings: list[str] = []
    if lost_count:
        requests = "1 request was" if lost_count == 1 else f"{lost_count} requests were"
        message = f"{requests} refused, so data is missing; the last one: {refusal}"
        if strict and not is_empty:
            all_errors.append(message)
        else:
            run_warnings.append(message)
    signals = tuple(
        expected
        for expected in validator.expected
        if expected.count or (expected.deprecated is None and (exceptions or not expected.rare))
    )
    absent = tuple(expected for expected in signals if not expected.count)
    findings = list(received_findings)
    if coverage and not is_empty:
        findings += _missing_signal_findings(absent)
    known_keys = set(map(normalize_key, known))
    new_findings = tuple(
        finding for finding in findings if normalize_key(finding.key) not in known_keys
    )
    has_failing_finding = any(_is_failure(finding, strict=strict) for finding in new_findings)
    omitted_count = validator.findings.omitted_count
    if omitted_count and not has_failing_finding:
        all_errors.append(
            f"only the first {MAX_FINDINGS} findings were checked, and the others may be errors; "
            "fix some, or narrow the run with --only"
        )
    is_complete = not (all_errors or is_empty or omitted_count)
    current_keys = {normalize_key(finding.key) for finding in findings}
    unmatched = {key for key in known if normalize_key(key) not in current_keys}
    if not coverage:
        unmatched = {key for key in unmatched if not key.startswith("never_came ")}
    result: Result = "passed"
    if all_errors or has_failing_finding:
        result = "failed"
    elif is_empty:
        result = "nothing"
    return Outcome(
        result=result,
        findings=new_findings,
        baselined=tuple(
            finding for finding in findings if normalize_key(finding.key) in known_keys
        ),
        stale_baseline=tuple(sorted(unmatched))
        if is_complete and not (filtered or lost_count)
        else (),
        is_complete=is_complete,
        signals=signals,
        absent=absent,
        received=validator.received,
        refused=refused or {},
        omitted_count=omitted_count,
        run_errors=tuple(all_errors),
        run_warnings=tuple(run_warnings),
        strict=strict,
    )


def _is_failure(finding: VerdictFinding, *, strict: bool) -> bool:
    return strict or finding.level == "error"


def _missing_signal_findings(absent: Iterable[Expected]) -> Iterator[VerdictFinding]:
    for expected in absent:
        yield VerdictFinding(
            "never_came",
            expected.signal,
            expected.received_as,
            detail="",
            problem="was never received",
            fix="run the code that emits it",
            declared=declaration_location(expected),
        )


NOUNS: Final[dict[SignalKind, tuple[str, str]]] = {
    "span": ("span", "spans"),
    "metric": ("series", "series"),
    "event": ("log event", "log events"),
}
_KINDS: Final[dict[SignalKind, str]] = {"span": "span", "metric": "metric", "event": "log event"}
_STYLES: Final = {"error": "bold red", "warning": "bold yellow"}


def lines(outcome: Outcome) -> Iterator[Line]:
    """Yield the lines of the report, ending with the summary."""
    absent = [finding for finding in outcome.findings if finding.rule == "never_came"]
    seen = [finding for finding in outcome.findings if finding.rule != "never_came"]
    # Findings with the same name and evidence share a heading.
    for (name, where), findings in groupby(seen, lambda finding: (finding.name, evidence(finding))):
        yield [(sanitize_for_terminal(name), "bold"), (f"  {where}", "dim")]
        for finding in findings:
            mark = "✗" if finding.level == "error" else "!"
            yield [
                (f"  {mark} ", _STYLES[finding.level]),
                (f"{finding.problem}; ", ""),
                (finding.fix, "green"),
            ]
    if absent:
        yield from _format_absent(absent, len(outcome.signals))
    if outcome.omitted_count:
        more = plural(outcome.omitted_count, "more occurrence", "more occurrences")
        yield [(f"... and {more} of other findings", "")]
    for run_warning in outcome.run_warnings:
        yield [("! ", _STYLES["warning"]), (run_warning, "")]
    for run_error in outcome.run_errors:
        yield [("✗ ", _STYLES["error"]), (run_error, "")]
    yield _summary(outcome)


def format_finding(finding: VerdictFinding) -> str:
    """Return the problem and its fix on one line."""
    between = ": " if finding.detail else " "
    return f"{sanitize_for_terminal(finding.name)}{between}{finding.problem}; {finding.fix}"


def evidence(finding: VerdictFinding) -> str:
    """Return where a finding was seen, and where the catalog declares the signal."""
    parts = []
    if finding.count:
        text = plural(finding.count, *NOUNS[finding.signal])
        services = [sanitize_for_terminal(service) for service in finding.services if service]
        parts.append(f"{text} of {', '.join(services[:3])}" if services else text)
    if finding.trace:
        parts.append(f"first trace {finding.trace}")
    if finding.declared:
        parts.append(finding.declared)
    return ", ".join(parts)


def _format_absent(findings: list[VerdictFinding], declared: int) -> Iterator[Line]:
    head = f"{len(findings)} of {declared} declared signals were never received"
    yield [(head, "bold"), ("; run the code that emits them", "green")]
    for finding in findings:
        kind = _KINDS[finding.signal]
        yield [
            ("  ✗ ", _STYLES["error"]),
            (sanitize_for_terminal(finding.name), ""),
            (f"  {kind}, {finding.declared}", "dim"),
        ]


def _summary(outcome: Outcome) -> Line:
    received = outcome.received
    counts = (
        f"{plural(received.get('spans', 0), 'span', 'spans')}, "
        f"{plural(received.get('points', 0), 'metric point', 'metric points')}, "
        f"{plural(received.get('logs', 0), 'log record', 'log records')}"
    )
    if outcome.result == "nothing" and not (any(received.values()) or outcome.run_warnings):
        hint = "; does the application initialize OpenTelemetry and flush it before exiting?"
        return [("Nothing arrived", "bold red"), (hint, "green")]
    if outcome.result == "nothing":
        hint = f": {counts} arrived, but nothing that the catalog covers."
        return [("Nothing to validate", "bold red"), (hint, "")]
    known = f" and {len(outcome.baselined)} known" if outcome.baselined else ""
    totals = f": {plural(len(outcome.findings), 'finding', 'findings')}{known} in {counts}."
    if outcome.result == "failed":
        return [("Telemetry failed", "bold red"), (totals, "")]
    received_count = len(outcome.signals) - len(outcome.absent)
    declared = f" {received_count} of {len(outcome.signals)} declared signals were received."
    return [("Telemetry passed", "bold green"), (totals + declared, "")]


def plural(count: int, one: str, many: str) -> str:
    """Format a count with its noun, such as `1 span` or `2 spans`."""
    return f"{count:,} {one if count == 1 else many}"


def outcome_to_json(outcome: Outcome) -> dict[str, Any]:
    """Return the outcome as a JSON-serializable dict."""
    return {
        "result": outcome.result,
        "findings": [_finding_to_json(finding) for finding in outcome.findings],
        "baselined": [finding.key for finding in outcome.baselined],
        "stale_baseline": list(outcome.stale_baseline),
        "omitted_count": outcome.omitted_count,
        "signals": [_signal_to_json(expected) for expected in outcome.signals],
        "run_errors": list(outcome.run_errors),
        **{kind: outcome.received.get(kind, 0) for kind in ("spans", "points", "logs")},
        "refused": {str(status): outcome.refused[status] for status in sorted(outcome.refused)},
    }


def _finding_to_json(finding: VerdictFinding) -> dict[str, Any]:
    return {
        "id": finding.rule,
        "level": finding.level,
        "signal": finding.signal,
        "name": finding.name,
        "attribute": finding.detail or None,
        "problem": finding.problem,
        "fix": finding.fix,
        "count": finding.count,
        "services": finding.services,
        "trace_id": finding.trace,
        "declared": finding.declared or None,
    }


def _signal_to_json(expected: Expected) -> dict[str, Any]:
    return {"signal": expected.signal, "name": expected.name, "count": expected.count}


# Characters that XML 1.0 cannot represent.
_INVALID_XML_CHARS: Final = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")


def junit(outcome: Outcome) -> bytes:
    """Return JUnit XML with a test case per declared or undeclared signal, and one for the run."""
    findings_by_signal: dict[tuple[str, str], list[VerdictFinding]] = {}
    for finding in outcome.findings:
        findings_by_signal.setdefault((finding.signal, finding.name), []).append(finding)
    absent = {(expected.signal, expected.received_as) for expected in outcome.absent}
    names = [(expected.signal, expected.received_as) for expected in outcome.signals]
    suite = Element("testsuite", name="telemetry")
    for key in dict.fromkeys([*names, *findings_by_signal]):
        signal, name = key
        case = SubElement(suite, "testcase", classname=f"telemetry.{signal}", name=_xml_safe(name))
        if findings := findings_by_signal.get(key):
            _add_findings(case, findings, strict=outcome.strict)
        elif key in absent:
            SubElement(case, "skipped", message="was never received")
    run = SubElement(suite, "testcase", classname="telemetry", name="run")
    run_errors = list(outcome.run_errors)
    if outcome.result == "nothing":
        run_errors.append("nothing arrived that could be validated")
    if run_errors:
        SubElement(run, "failure", message=_xml_safe("; ".join(run_errors)))
    suite.set("failures", str(len(suite.findall("*/failure"))))
    suite.set("skipped", str(len(suite.findall("*/skipped"))))
    suite.set("tests", str(len(suite)))
    suite.set("errors", "0")
    root = Element("testsuites")
    root.append(suite)
    indent(root)
    document: bytes = tostring(root, "utf-8", xml_declaration=True)
    return document


def _add_findings(case: Element, findings: list[VerdictFinding], *, strict: bool) -> None:
    """Add all findings as one element, because some CI services only show the first failure."""
    failures = [finding for finding in findings if _is_failure(finding, strict=strict)]
    if failures:
        message = _xml_safe(format_finding(failures[0]))
        element = SubElement(case, "failure", message=message, type=failures[0].rule)
    else:
        element = SubElement(case, "system-out")
    details = [
        f"{format_finding(finding)}\n    {evidence(finding)}".rstrip() for finding in findings
    ]
    element.text = _xml_safe("\n".join(details))


def _xml_safe(text: str) -> str:
    return _INVALID_XML_CHARS.sub("\ufffd", text)
