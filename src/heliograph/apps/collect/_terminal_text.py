# SPDX-License-Identifier: Apache-2.0
"""Format received telemetry for the terminal.

Control characters in received text are escaped, and long values are truncated.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import PurePath
from textwrap import wrap
from typing import Final

from heliograph._plain import Limits, plain, rendered
from heliograph._util.formatting import format_duration
from heliograph.apps.collect._model import (
    ExponentialPoint,
    HistogramPoint,
    Log,
    Metric,
    NumberPoint,
    Point,
    Span,
    Value,
)
from heliograph.apps.collect._quantiles import quantile
from heliograph.apps.collect._traces import Trace, branches
from heliograph.catalog._mapping.log_body import is_derived_body

type Line = list[tuple[str, str]]
"""A list of (text, rich style) segments."""

METRIC_COLUMNS: Final = ("metric", "attributes", "value", "unit", "kind")

# Limits that keep a line readable.
_LIMITS: Final = Limits(depth=2, items=4, text=60, nodes=32)
_MAX_ATTRIBUTES: Final = 10
_MAX_NAME_CHARS: Final = 60
_BAR_WIDTH: Final = 12
_MAX_TEXT_CHARS: Final = 200
_DEFAULT_DIGITS: Final = 4
# The precision of a float32, so that a reading matches the display of its device.
_GAUGE_DIGITS: Final = 7
# Large floats below this are rounded to whole numbers, so that a meter's total has no exponent.
_MAX_WHOLE_FLOAT: Final = 1e15
# Too long for a line even when truncated. It is available with `--json`.
_HIDDEN_ATTRIBUTE: Final = "exception.stacktrace"
# A frame of a Python stack trace. In an exception group, its margin includes a bar.
_FRAME: Final = re.compile(r'^[ |]+File "([^"\n]*)", line (\d{1,9})', re.MULTILINE)
# In a stack trace without messages, this line precedes the frames of each cause or group member.
_CAUSE: Final = re.compile(r"^Caused by ([\w.<>]+)$", re.MULTILINE)
# Connection attributes of a server span. They are similar for all requests and precede the status
# code, so they would use up the attribute limit before it is shown.
_CONNECTION_ATTRIBUTES: Final = re.compile(
    r"(?:net|network|server|client|user_agent)\.|url\.scheme$"
    r"|http\.(?:scheme|host|flavor|server_name|user_agent|url)$"
)

_SEVERITIES: Final = ("     ", "TRACE", "DEBUG", "INFO ", "WARN ", "ERROR", "FATAL")
_SEVERITY_STYLES: Final = ("", "dim", "dim", "green", "yellow", "red", "bold red")


def trace_lines(trace: Trace) -> list[Line]:
    """Format a trace as a header line followed by a tree with one line per span."""
    tree = branches(trace.spans)
    begin = min(span.start for span in trace.spans)
    end = max(span.end for span in trace.spans)
    services = dict.fromkeys(branch.span.source.service for branch in tree)
    names = ", ".join(sanitize_for_terminal(service) for service in services if service)
    count = len(tree)
    head: Line = [
        ("trace ", "dim"),
        (trace.trace_id, "bold"),
        (f"  {names}" if names else "", "cyan"),
        (f"  {count} span{'s' if count != 1 else ''}  {format_duration(end - begin)}", ""),
    ]
    if trace.late:
        head.append((f"  again, with {len(trace.late)} more", "yellow"))
    labels = [f"{branch.guide}{sanitize_for_terminal(branch.span.name)}" for branch in tree]
    width = max(map(len, labels))
    times = [format_duration(branch.span.duration) for branch in tree]
    time_width = max(map(len, times))
    lines = [head]
    for branch, label, time in zip(tree, labels, times, strict=True):
        span = branch.span
        name = label[len(branch.guide) :]
        line: Line = [
            ("  ", ""),
            (branch.guide, "dim"),
            (name, "bold red" if span.status == "error" else "bold"),
            (" " * (width - len(label) + 2), ""),
            (time.rjust(time_width), ""),
            (f"  {_bar(span, begin, end)}", "blue"),
        ]
        if len(services) > 1 and span.source.service:
            line.append((f"  {sanitize_for_terminal(span.source.service)}", "cyan"))
        if span.kind not in {"internal", "unspecified"}:
            line.append((f"  {span.kind}", "dim"))
        if span.status == "error":
            message = span.status_message or _exception(span)
            details = f": {sanitize_for_terminal(message, _MAX_TEXT_CHARS)}" if message else ""
            line.append((f"  error{details}", "red"))
        if span.span_id in trace.late:
            line.append(("  late", "yellow"))
        if branch.is_orphan:
            line.append(("  parent not received", "dim"))
        line += _attributes(
            span.attributes, _CONNECTION_ATTRIBUTES if span.kind == "server" else None
        )
        for word, items in (("event", span.events), ("link", span.links)):
            if items:
                line.append((f"  {len(items)} {word}{'s' if len(items) != 1 else ''}", "dim"))
        lines.append(line)
    return lines


def _exception(span: Span) -> str:
    """Return a span's last recorded exception as `Type: message`, or an empty string."""
    for event in reversed(span.events):
        details = (event.attributes.get(f"exception.{key}") for key in ("type", "message"))
        if words := [detail for detail in details if isinstance(detail, str) and detail]:
            return ": ".join(words)
    return ""


def _bar(span: Span, begin: int, end: int) -> str:
    """Draw the span's position on the trace's timeline."""
    total_ns = max(1, end - begin)
    start_column = (span.start - begin) * _BAR_WIDTH // total_ns
    end_column = ((span.end - begin) * _BAR_WIDTH + total_ns - 1) // total_ns  # rounded up
    left = min(_BAR_WIDTH - 1, max(0, start_column))
    right = min(_BAR_WIDTH, max(left + 1, end_column))
    return f"{' ' * left}{'━' * (right - left)}{' ' * (_BAR_WIDTH - right)}"


# Source location attributes would fill a whole line, so they are condensed to `file:line`.
_CODE_PREFIX: Final = "code."


def log_line(log: Log) -> Line:
    """Format a log record: time, severity, event name, body, attributes, cause and location."""
    level = min((max(0, log.severity) + 3) // 4, len(_SEVERITIES) - 1)
    severity = _SEVERITIES[level]
    if not log.severity:
        severity = sanitize_for_terminal(log.severity_text).ljust(len(severity))
    timestamp = log.time or log.observed
    clock = _format_time(timestamp) if timestamp else " " * 12
    line: Line = [
        (clock, "dim"),
        (f"  {severity}", _SEVERITY_STYLES[level]),
    ]
    if log.event_name:
        line.append((f"  {sanitize_for_terminal(log.event_name)}", "bold"))
    if isinstance(log.body, str):
        if not is_derived_body(log.body, log.event_name, log.attributes):
            line.append((f"  {sanitize_for_terminal(log.body, _MAX_TEXT_CHARS)}", ""))
    elif log.body is not None:
        line.append((f"  {rendered(plain(log.body, _LIMITS))}", ""))
    line += _attributes(
        {key: value for key, value in log.attributes.items() if not key.startswith(_CODE_PREFIX)}
    )
    stacktrace = str(log.attributes.get(_HIDDEN_ATTRIBUTE, ""))
    if causes := _CAUSE.findall(stacktrace):
        line.append((f"  caused by {sanitize_for_terminal(causes[-1], _MAX_TEXT_CHARS)}", "red"))
    file = log.attributes.get("code.file.path")
    number = log.attributes.get("code.line.number")
    if (file is None or number is None) and (frames := _FRAME.findall(stacktrace)):
        file, digits = frames[-1]
        number = int(digits)
    if isinstance(file, str) and isinstance(number, int):
        line.append((f"  {sanitize_for_terminal(PurePath(file).name)}:{number}", "dim"))
    if log.source.service:
        line.append((f"  {sanitize_for_terminal(log.source.service)}", "cyan"))
    if log.trace_id is not None:
        line.append((f"  trace {log.trace_id[:8]}", "dim"))
    return line


def _format_time(nanoseconds: int) -> str:
    seconds, rest = divmod(nanoseconds, 1_000_000_000)
    try:
        moment = datetime.fromtimestamp(seconds).astimezone()
    except OverflowError, ValueError, OSError:
        return " " * 12  # the timestamp is out of range
    return f"{moment:%H:%M:%S}.{rest // 1_000_000:03d}"


def metric_row(metric: Metric, point: Point) -> tuple[str, ...]:
    """Format a data point as cells for `METRIC_COLUMNS`."""
    words = "".join(text for text, _ in _attributes(point.attributes))
    kind = {
        "sum": "counter" if metric.monotonic else "up-down counter",
        "exponential_histogram": "exponential histogram",
    }.get(metric.kind, metric.kind)
    if metric.temporality == "delta":
        kind += ", delta"
    return (
        sanitize_for_terminal(metric.name, _MAX_TEXT_CHARS),
        words.strip(),
        _format_point(point, _GAUGE_DIGITS if metric.kind == "gauge" else _DEFAULT_DIGITS),
        sanitize_for_terminal(metric.unit, 20),
        kind,
    )


def _format_point(point: Point, digits: int) -> str:
    if isinstance(point, NumberPoint):
        return "none" if point.value is None else _format_number(point.value, digits)
    words = [f"count {point.count}"]
    if isinstance(point, HistogramPoint | ExponentialPoint):
        if point.sum is not None:
            words.append(f"sum {_format_number(point.sum)}")
        for name, share in (("p50", 0.5), ("p95", 0.95), ("p99", 0.99)):
            value = quantile(point, share)
            if value is not None:
                words.append(f"{name} ≈{_format_number(value)}")
        if point.max is not None:
            words.append(f"max {_format_number(point.max)}")
    else:
        words.append(f"sum {_format_number(point.sum)}")
        words += [f"p{100 * share:g} {_format_number(value)}" for share, value in point.quantiles]
    return "  ".join(words)


def _format_number(value: float, digits: int = _DEFAULT_DIGITS) -> str:
    """Format an integer exactly, and a float with at least `digits` significant digits."""
    if isinstance(value, int):
        return str(value)
    if 10 ** (digits - 1) <= abs(value) < _MAX_WHOLE_FLOAT:
        return f"{value:.0f}"
    return f"{value:.{digits}g}"


def _attributes(attributes: Mapping[str, Value], exclude: re.Pattern[str] | None = None) -> Line:
    """Format attributes up to the limit, followed by the number of omitted ones."""
    line: Line = []
    keys = [key for key in attributes if key != _HIDDEN_ATTRIBUTE]
    shown_keys = [key for key in keys if exclude is None or not exclude.match(key)][
        :_MAX_ATTRIBUTES
    ]
    for key in shown_keys:
        line.append((f"  {sanitize_for_terminal(key)}=", "dim"))
        line.append((rendered(plain(attributes[key], _LIMITS)), ""))
    if len(keys) > len(shown_keys):
        line.append((f"  … {len(keys) - len(shown_keys)} more", "dim"))
    return line


def sanitize_for_terminal(text: str, max_chars: int = _MAX_NAME_CHARS) -> str:
    """Truncate a string and escape any characters that a terminal would interpret."""
    text = text if len(text) <= max_chars else f"{text[: max_chars - 1]}…"
    return text if text.isprintable() else rendered(text)


_INDENT_WIDTH: Final = 4
_MIN_WIDTH: Final = 30  # a narrower terminal is left to wrap the lines itself
# A longer name pushes the rest of its line to the right.
_NAME_WIDTH: Final = 40
_GUIDES: Final = str.maketrans({"├": "│", "└": " ", "─": " "})


def wrap_line(line: Line, width: int) -> list[Line]:
    """Wrap a line to the terminal width.

    A segment that starts with two spaces starts a group, such as `key=value`, which is only split
    if it does not fit on one line.
    """
    width = max(width, _MIN_WIDTH)
    indent = _indent(line, width)
    lines: list[Line] = [[]]
    remaining = line_width = width  # remaining and initial width of the current line

    def break_line() -> None:
        nonlocal remaining, line_width
        lines.append([(indent, "dim")])
        remaining = line_width = width - len(indent)

    def needs_break(length: int) -> bool:
        line_has_text = remaining < line_width
        return line_has_text and length > remaining

    for group in _groups(line):
        if needs_break(sum(len(text) for text, _ in group)):
            break_line()
            first_text, first_style = group[0]
            group[0] = (first_text.lstrip(), first_style)
        for text, style in group:
            # A value or a message may be longer than any line.
            parts = [text] if len(text) <= remaining else wrap(text, width - len(indent))
            for number, part in enumerate(parts):
                if number > 0 or needs_break(len(part)):
                    break_line()
                lines[-1].append((part, style))
                remaining -= len(part)
    return lines


def _indent(line: Line, width: int) -> str:
    """Return the prefix of continuation lines, which extends the tree's vertical guides."""
    tree = next((text for text, _ in line[1:2] if text.strip("│├└─ ") == ""), "")
    return f"  {tree[: width // 2].translate(_GUIDES)}{' ' * _INDENT_WIDTH}"


def _groups(line: Line) -> Iterator[Line]:
    group: Line = []
    for piece in line:
        if piece[0].startswith("  ") and group:
            yield group
            group = []
        group.append(piece)
    yield group


def metric_lines(rows: Sequence[tuple[str, ...]]) -> list[Line]:
    """Format metric rows as lines with the name, value, unit, kind and attributes."""
    names = min(_NAME_WIDTH, max((len(name) for name, *_ in rows), default=0))
    lines: list[Line] = []
    for name, attributes, value, unit, kind in rows:
        line: Line = [("  ", ""), (name.ljust(names), "cyan")]
        words = value.split("  ")
        line += [(f"  {word}", "bold") for word in words]
        if unit:  # follows a single value directly, but is shared by a histogram's values
            line.append((f" {unit}" if len(words) == 1 else f"  in {unit}", ""))
        line.append((f"  {kind}", "dim"))
        line += [(f"  {word}", "") for word in attributes.split("  ") if word]
        lines.append(line)
    return lines
