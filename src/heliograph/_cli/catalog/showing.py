# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog show`: describe an event or span, with example code."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from shutil import get_terminal_size
from textwrap import wrap
from typing import Any, Final, Optional

import click
lazy from rich.text import Text

from heliograph._cli.completion import complete_catalog, complete_event
from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option
lazy from heliograph._tools.generators import json_entries as entries
lazy from heliograph._tools.generators.python_layout import literal
lazy from heliograph._util.files.problems import did_you_mean, shorten
lazy from heliograph.catalog import _find as find
lazy from heliograph.catalog._catalog import Catalog
lazy from heliograph.catalog._find import installed, is_path
lazy from heliograph.catalog._model import EventSpec, MetricSpec, SpanSpec, Use

_MIN_WRAP_WIDTH: Final = 20  # in columns; a narrower terminal wraps the lines itself

_EPILOG = """\b
Examples:
  heliograph catalog show telemetry.handler.failure
  heliograph catalog show shop.checkout shop.yaml
"""


@dataclass(frozen=True, slots=True)
class _Selection:
    """The event or span to show, with its related entries."""

    requested_name: str
    name: str
    """The current name, which differs from `requested_name` if that is an alias."""
    events: tuple[EventSpec, ...]
    """The event, or the three events of a span."""
    span: Optional[SpanSpec]  # noqa: UP045 - keeps the import lazy
    metrics: tuple[MetricSpec, ...]
    whole_span: bool


@click.command(epilog=_EPILOG)
@click.argument("event", shell_complete=complete_event)
@click.argument("catalogs", metavar="[CATALOG]...", nargs=-1, shell_complete=complete_catalog)
@json_option
@click.pass_context
def show(ctx: click.Context, event: str, catalogs: tuple[str, ...], output: Output) -> None:
    """Show the details of an event or span.

    The output lists its fields, span, metrics and attributes, with example code to emit and handle
    it. An old name resolves to the current one. Exits with 1 if there is no such event.
    """
    catalog = find.catalogs(catalogs)
    if not catalogs:
        catalog = find.with_namespaces(catalog, [event])
    selection = _find(catalog, event)
    if selection is None:
        fix = did_you_mean(event, [*catalog.events, *catalog.spans])
        if (metric := catalog.metrics.get(event)) is not None:
            fix = f"it is a metric of {' and '.join(metric.events)}"
        missing = f"no event {shorten(event)!r} in {_names(catalog)}"
        output.fail(ctx, ExitCode.FINDINGS, f"{missing}; {fix}" if fix else missing)
    if output.json:
        output.document(_document(catalog, selection))
    elif output.rich:
        output.show(*(_style_line(line, Text) for line in _lines(catalog, selection)))
    else:
        for line in _lines(catalog, selection):
            output.line(line)


def _names(catalog: Catalog) -> str:
    return ", ".join(document.name for document in catalog.documents) or "no catalog"


def _find(catalog: Catalog, requested_name: str) -> _Selection | None:
    span = catalog.spans.get(requested_name)
    if span is not None and span.deprecated is not None and span.deprecated.renamed_to is not None:
        span = catalog.spans[span.deprecated.renamed_to]
    event = (
        None
        if span is not None
        else catalog.events.get(catalog.aliases.get(requested_name, requested_name))
    )
    if span is not None:
        events: tuple[EventSpec, ...] = span.events
    elif event is not None:
        events = (event,)
    else:
        return None
    names = {spec.name for spec in events}
    return _Selection(
        requested_name=requested_name,
        name=span.name if span is not None else events[0].name,
        events=events,
        span=span if span is not None else catalog.spans.get(events[0].span or ""),
        metrics=tuple(
            metric
            for document in catalog.documents
            for metric in document.metrics.values()
            if names & {*metric.events}
        ),
        whole_span=span is not None,
    )


def _document(catalog: Catalog, selection: _Selection) -> dict[str, Any]:
    aliases = [old for old, new in catalog.aliases.items() if new == selection.name]
    return {
        "requested_name": selection.requested_name,
        "name": selection.name,
        "aliases": aliases,
        "events": [entries.event(event) for event in selection.events],
        "span": None if selection.span is None else entries.span(selection.span),
        "metrics": [entries.metric(metric) for metric in selection.metrics],
        "examples": {
            "execute": "\n".join(_emit_example(selection)),
            "attach": "\n".join(_attach_example(catalog, selection)),
        },
    }


# --- text ---


def _style_line(line: str, text: Any) -> Any:
    """Make headings, which are the unindented lines, bold."""
    return text(line, style="" if line.startswith(" ") else "bold")


def _lines(catalog: Catalog, selection: _Selection) -> Iterator[str]:
    if selection.requested_name != selection.name:
        yield f"{selection.requested_name} is an old name of {selection.name}"
        yield ""
    subject = (
        selection.span
        if selection.whole_span and selection.span is not None
        else selection.events[0]
    )
    yield selection.name
    yield f"  {subject.brief}"
    yield from _properties(catalog, selection)
    for event in selection.events:
        prefix = f"{event.kind}: " if selection.whole_span else ""
        yield from _field_table(f"{prefix}measurements", event.measurements)
        yield from _field_table(f"{prefix}metadata", event.metadata)
    if selection.metrics:
        yield ""
        yield "metrics"
        yield from _columns(
            (metric.name, _metric(metric), metric.brief) for metric in selection.metrics
        )
    yield ""
    yield "execute"
    yield from (f"  {line}".rstrip() for line in _emit_example(selection))
    yield ""
    yield "listen"
    yield from (f"  {line}".rstrip() for line in _attach_example(catalog, selection))


def _properties(catalog: Catalog, selection: _Selection) -> Iterator[str]:
    event = selection.events[0]
    span = selection.span
    subject = span if selection.whole_span and span is not None else event
    [document] = [document for document in catalog.documents if document.name == event.catalog]
    properties = [("catalog", f"{document.name} {document.version}, {document.file}")]
    if span is not None:
        event_names = ", ".join(spec.name for spec in span.events)
        properties.append(("span", f"{span.name}, kind {span.kind}: {event_names}"))
    else:
        logged = f"severity {event.severity}" if event.log else "none"
        properties.append(("log event", logged))
    properties.append(("stability", subject.stability))
    if subject.deprecated is not None:
        properties.append(("deprecated", subject.deprecated.note or "yes"))
    aliases = [old for old, new in catalog.aliases.items() if new == selection.name]
    if aliases:
        properties.append(("old names", ", ".join(aliases)))
    if subject.note:
        properties.append(("note", subject.note))
    yield from _columns(properties)


def _field_table(title: str, uses: Iterable[Use]) -> Iterator[str]:
    rows = [_field_row(use) for use in uses]
    if rows:
        yield ""
        yield title
        yield from _columns(rows)


def _field_row(use: Use) -> tuple[str, ...]:
    field = use.field
    kind = f"{field.type} in {field.unit}" if field.unit else field.type
    remarks = []
    if not use.required:
        remarks.append("optional")
    if field.sensitive:
        remarks.append("sensitive")
    if field.context:
        remarks.append(f"bound to a context: {field.context}")
    if field.high_cardinality:
        remarks.append("high cardinality")
    if field.values:
        remarks.append(f"one of {', '.join(map(str, field.values))}")
    if field.examples:
        remarks.append(f"for example {_format_plain(field.examples[0])}")
    if field.deprecated is not None:
        remarks.append("deprecated")
    brief = f"{field.brief} ({'; '.join(remarks)})" if remarks else field.brief
    attribute = None if field.sensitive else field.attribute
    return use.key, kind, attribute or "-", brief


def _format_plain(value: object) -> str:
    return ", ".join(map(str, value)) if isinstance(value, tuple) else str(value)


def _metric(metric: MetricSpec) -> str:
    tags = [*(tag.key for tag in metric.tags), *(["error.type"] if metric.error_type else [])]
    by = f" by {', '.join(tags)}" if tags else ""
    return f"{metric.instrument} in {metric.unit}{by}"


def _columns(rows: Iterable[tuple[str, ...]]) -> Iterator[str]:
    """Format rows in aligned columns. In a terminal, the last column is wrapped."""
    table = list(rows)
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    indent = " " * (2 + sum(width + 2 for width in widths[:-1]))
    available = get_terminal_size().columns - len(indent) if sys.stdout.isatty() else sys.maxsize
    for row in table:
        cells = [cell.ljust(width) for cell, width in zip(row[:-1], widths, strict=False)]
        lines = wrap(row[-1], max(available, _MIN_WRAP_WIDTH)) or [""]
        yield f"  {'  '.join([*cells, lines[0]]).rstrip()}"
        yield from (f"{indent}{line}" for line in lines[1:])


# --- examples ---


def _emit_example(selection: _Selection) -> list[str]:
    """Return example code that emits the event, with a value for each required key."""
    event = selection.events[0]
    span = selection.span
    if span is None:
        arguments = [
            _values(event.measurements),
            *([_values(event.metadata)] if event.metadata else []),
        ]
        return [f'heliograph.execute("{event.name}", {", ".join(arguments)})']
    standard = {"telemetry_span_context"}
    start_fields = [use for use in span.start.metadata if use.key not in standard]
    metadata = f", {_values(start_fields)}" if start_fields else ""
    lines = [f'with heliograph.span("{span.name}"{metadata}) as span:']
    implied = {"duration", "monotonic_time"}
    start_keys = standard | {use.key for use in start_fields if use.required}
    lines += [
        f'    span.measurements["{use.key}"] = {_value(use)}'
        for use in span.stop.measurements
        if use.required and use.key not in implied
    ]
    lines += [
        f'    span.metadata["{use.key}"] = {_value(use)}'
        for use in span.stop.metadata
        if use.required and use.key not in start_keys
    ]
    return lines if len(lines) > 1 else [*lines, "    ..."]


def _attach_example(catalog: Catalog, selection: _Selection) -> list[str]:
    imports = []
    attach = f'heliograph.attach("mine", "{selection.name}", handle)'
    if selection.whole_span:
        [document] = [
            document
            for document in catalog.documents
            if document.name == selection.events[0].catalog
        ]
        has_name = document.name in installed() or not is_path(document.file)
        name = document.name if has_name else document.file
        imports = ["import heliograph.catalog", ""]
        load = f"load({literal(name)})"
        attach = f'heliograph.catalog.{load}.attach("mine", "{selection.name}.*", handle)'
    return [
        *imports,
        "def handle(event, measurements, metadata, config):",
        "    print(event, measurements, metadata)",
        "",
        attach,
    ]


def _values(uses: Iterable[Use]) -> str:
    inner = ", ".join(f'"{use.key}": {_value(use)}' for use in uses if use.required)
    return f"{{{inner}}}"


_SAMPLES: Final = {
    "string": '"..."',
    "int": "1",
    "float": "0.5",
    "number": "1",
    "bool": "True",
    "bytes": 'b"..."',
    "map": "{}",
    "any": "...",
    "result": "heliograph.Ok(...)",
    "exception": "error",
    "stacktrace": "stack",
}


def _value(use: Use) -> str:
    field = use.field
    example = next(iter((*field.examples, *field.values)), None)
    if example is None or field.type == "bytes":
        return _SAMPLES.get(field.type, "[]")
    return literal(example)
