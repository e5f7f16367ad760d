# SPDX-License-Identifier: Apache-2.0
"""`heliograph buffer`: inspect, export or send the contents of the disk buffer."""

from __future__ import annotations

import csv
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option, plural
from heliograph._util.formatting import format_duration, format_size
lazy from heliograph.apps._buffer_export import COLUMNS, export_buffer, json_line, rows
lazy from heliograph.otel import ConfigurationError
lazy from heliograph.store._directories import BRIDGE_PREFIX
lazy from heliograph.store._inspection import Contents, inspect_buffer, requests
lazy from heliograph.store._segment import SUFFIX, parse_name
lazy from heliograph.store._settings import Signal

_EPILOG: Final = """\b
Examples:
  heliograph buffer /var/lib/gateway
  heliograph buffer export /var/lib/gateway > readings.csv
  heliograph buffer send /var/lib/gateway http://localhost:4318
"""
# Time between the two samples from which the drain rate is calculated.
_SAMPLE_INTERVAL_S: Final = 2.0
# A spreadsheet evaluates a cell that starts with one of these as a formula.
_FORMULA_PREFIXES: Final = ("=", "+", "-", "@", "\t", "\r", "\n")
_SIGNALS: Final = ("metrics", "logs", "traces")


class _BufferGroup(click.Group):
    """A group that runs `show` if its first argument is not a subcommand."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in self.commands:
            return "show", self.commands["show"], args
        return super().resolve_command(ctx, args)


@click.group(cls=_BufferGroup, epilog=_EPILOG)
def buffer() -> None:
    """Inspect, export or send the telemetry in a disk buffer.

    `heliograph buffer DIRECTORY` is short for `heliograph buffer show DIRECTORY`.
    """


def _reject_store_directory(_ctx: click.Context, _param: click.Parameter, directory: str) -> str:
    """Reject the subdirectory of one process, which would look like an empty buffer."""
    path = Path(directory).resolve()
    if path.name.isdecimal() and any(parse_name(file)[0] for file in path.glob(f"*{SUFFIX}")):
        raise click.BadParameter(
            f"{directory} is the store of one process; specify its parent directory"
        )
    return directory


_directory_argument: Final = click.argument(
    "directory", type=click.Path(exists=True, file_okay=False), callback=_reject_store_directory
)
_journal_option: Final = click.option(
    "--journal", metavar="DIR", help="The in-memory journal directory, if one is configured."
)


@buffer.command(
    epilog="""\b
Examples:
  heliograph buffer show /var/lib/gateway
  heliograph buffer /var/lib/gateway --json
"""
)
@_directory_argument
@_journal_option
@json_option
@click.pass_context
def show(ctx: click.Context, directory: str, journal: str | None, output: Output) -> None:
    """Show the size and age of the backlog, and how long it will take to drain.

    Each process has its own store. The drain rate is measured over two seconds.
    """
    stores = inspect_buffer(directory, journal)
    earlier: dict[int, Contents] = {}
    if any(store.living and _count_pending(store) for store in stores):
        earlier = {store.number: store for store in stores}
        time.sleep(_SAMPLE_INTERVAL_S)
        stores = inspect_buffer(directory, journal)
    summaries = [_summarize(store, earlier.get(store.number)) for store in stores]
    if output.json:
        output.document({"directory": directory, "stores": summaries})
    else:
        _print_table(output, summaries)
        _print_advice(output, directory, stores)
    _note_other_locations(output, directory, stores)
    if errors := [error for store in stores for error in _describe_unreadable(store.unreadable)]:
        output.fail(ctx, ExitCode.UNREACHABLE, *errors)


def _print_table(output: Output, summaries: Iterable[Mapping[str, Any]]) -> None:
    output.table(
        ("store", "signal", "items", "size", "since", "state"),
        [
            (
                str(summary["store"]),
                signal,
                f"{waiting['items']:,}",
                format_size(waiting["size"]),
                waiting["since"],
                waiting["state"],
            )
            for summary in summaries
            for signal, waiting in summary["waiting"].items()
        ],
    )


def _print_advice(output: Output, directory: str, stores: Sequence[Contents]) -> None:
    for store in stores:
        if store.refused:
            output.note(
                f"store {store.number} has {plural(store.refused, 'request')} that the collector "
                f"refused; to view them, run: heliograph buffer export --refused {directory}"
            )
    if _is_in_use(stores) and not any(
        _count_pending(store) or store.unreadable for store in stores
    ):
        output.note("the buffer is empty")
    elif any(_count_pending(store) and not store.living for store in stores):
        output.note(
            "data left by an exited process is sent within a minute by any other process that "
            f"uses this directory; to send it now, run: heliograph buffer send {directory}"
        )


def _is_in_use(stores: Iterable[Contents]) -> bool:
    return any(
        store.living or store.refused or store.unreadable or _count_pending(store)
        for store in stores
    )


def _note_other_locations(output: Output, directory: str, stores: Iterable[Contents]) -> None:
    """Point out where else the data may be: in a nested buffer, or in another directory."""
    for nested in sorted(Path(directory).glob(f"{BRIDGE_PREFIX}*")):
        output.note(f"{nested} is a separate buffer for another destination, and is not included")
    if not _is_in_use(stores):
        output.note(
            f"{directory} has no buffered data, and no process uses it; either everything was "
            "delivered, or it is not the buffer's directory"
        )


def _describe_unreadable(reasons: Mapping[str, str]) -> list[str]:
    return [f"{path} can't be read: {reason}" for path, reason in reasons.items()]


def _count_pending(store: Contents) -> int:
    return sum(backlog.items for backlog in store.waiting.values())


def _summarize(store: Contents, earlier: Contents | None) -> dict[str, Any]:
    """Return a store's entry in the JSON output, with the drain rate since an earlier sample."""
    waiting = {}
    for signal, backlog in store.waiting.items():
        if not backlog.items:
            continue
        seconds = None
        if not store.living:
            state = "left by a process"
        elif earlier is None or earlier.waiting[signal].items <= backlog.items:
            state = "waiting for the collector"
        else:
            speed = (earlier.waiting[signal].items - backlog.items) / _SAMPLE_INTERVAL_S
            seconds = round(backlog.items / speed, 1)
            state = f"empty in {format_duration(seconds * 1e9)}, at {speed:,.0f} items/s"
        oldest = datetime.fromtimestamp(backlog.since / 1e9, UTC).isoformat(timespec="seconds")
        waiting[signal] = {
            "items": backlog.items,
            "size": backlog.size,
            "since": oldest,
            "seconds_to_drain": seconds,
            "state": state,
        }
    return {
        "store": store.number,
        "living": store.living,
        "waiting": waiting,
        "refused": store.refused,
    }


@buffer.command(
    epilog="""\b
Examples:
  heliograph buffer export /var/lib/gateway > readings.csv
  heliograph buffer export /var/lib/gateway --signal logs --json > logs.jsonl
"""
)
@_directory_argument
@_journal_option
@click.option(
    "--signal",
    type=click.Choice(_SIGNALS),
    default="metrics",
    show_default=True,
    help="The signal to export.",
)
@click.option("--refused", is_flag=True, help="Export the requests that the collector refused.")
@json_option
@click.pass_context
def export(
    ctx: click.Context,
    directory: str,
    journal: str | None,
    signal: Signal,
    refused: bool,
    output: Output,
) -> None:
    """Print the buffered data as CSV without removing it.

    Text that a spreadsheet would evaluate as a formula is prefixed with an apostrophe. With --json,
    the values are exact, and each line is an OTLP/JSON request that the OpenTelemetry Collector can
    read from a file. The latest readings of a running process may still be in memory and are not
    included.
    """
    _note_other_locations(output, directory, inspect_buffer(directory, journal))
    unreadable: dict[str, str] = {}

    def read() -> Iterable[bytes]:
        return requests(directory, signal, journal, refused=refused, on_error=unreadable.setdefault)

    if output.json:
        for request in read():
            output.line(json_line(signal, request))
    else:
        _write_csv(signal, read)
    if ctx.get_parameter_source("signal") is ParameterSource.DEFAULT:
        for other in ("logs", "traces"):
            if any(requests(directory, other, journal, refused=refused)):
                output.note(f"only metrics were exported; for the {other}, pass --signal {other}")
    if unreadable:
        # `output.fail` would append an error object to the OTLP requests on standard output.
        for error in _describe_unreadable(unreadable):
            output.note(f"heliograph: {error}")
        ctx.exit(ExitCode.UNREACHABLE)


def _write_csv(signal: Signal, read: Callable[[], Iterable[bytes]]) -> None:
    # Read the data twice, because the header needs all column names before the first row.
    names: dict[str, None] = {}
    for request in read():
        for _, attributes in rows(signal, request):
            names.update(dict.fromkeys(attributes))
    _write_rows([_column_names(COLUMNS[signal], names)])
    for request in read():
        _write_rows(
            (*values, *(attributes.get(name, "") for name in names))
            for values, attributes in rows(signal, request)
        )


def _column_names(fixed: Sequence[str], attributes: Iterable[str]) -> list[str]:
    """Return unique column names, prefixing an attribute whose name is already taken."""
    columns = list(fixed)
    for attribute in attributes:
        column = attribute
        while column in columns:
            column = f"attribute.{column}"
        columns.append(column)
    return columns


def _write_rows(lines: Iterable[Sequence[object]]) -> None:
    writer = csv.writer(sys.stdout, lineterminator="\n")
    writer.writerows(map(_escape_formula, cells) for cells in lines)


def _escape_formula(cell: object) -> object:
    return f"'{cell}" if isinstance(cell, str) and cell.startswith(_FORMULA_PREFIXES) else cell


@buffer.command(
    epilog="""\b
Examples:
  heliograph buffer send /var/lib/gateway http://localhost:4318
  heliograph buffer send /var/lib/gateway --header "authorization=Bearer TOKEN"
"""
)
@_directory_argument
@click.argument("endpoint", required=False)
@_journal_option
@click.option(
    "--header", "headers", metavar="NAME=VALUE", multiple=True, help="Add a request header."
)
@json_option
@click.pass_context
def send(
    ctx: click.Context,
    directory: str,
    endpoint: str | None,
    journal: str | None,
    headers: Sequence[str],
    output: Output,
) -> None:
    """Send the data left by exited processes, and remove it from the buffer.

    ENDPOINT is the collector's base URL. It defaults to OTEL_EXPORTER_OTLP_ENDPOINT and related
    environment variables, or http://localhost:4318. Stores that are in use are skipped.
    """
    header_values = dict(map(_parse_header, headers))
    _note_other_locations(output, directory, inspect_buffer(directory, journal))
    try:
        delivery = export_buffer(
            directory,
            endpoint,
            header_values,
            journal,
            lambda items: output.note(f"{items:,} items pending"),
        )
    except ConfigurationError as error:
        raise click.UsageError("; ".join(map(str, error.faults))) from None
    if delivery is None:
        raise click.UsageError("OTEL_SDK_DISABLED is true, so nothing is sent; unset it")
    result, health = delivery
    sent = {signal: state.exported for signal, state in health.signals.items()}
    remaining = {signal: state.queued for signal, state in health.signals.items()}
    dropped = {
        signal: dict(state.dropped) for signal, state in health.signals.items() if state.dropped
    }
    if output.json:
        output.document({"sent": sent, "left": remaining, "dropped": dropped})
    else:
        output.line(f"{sum(sent.values()):,} items sent, {sum(remaining.values()):,} left")
    errors = [
        f"{plural(count, 'item')} of {signal} dropped: {reason}"
        for signal, reasons in dropped.items()
        for reason, count in reasons.items()
    ]
    if not result:
        failures = [f"{signal}: {error}" for signal, error in result.errors.items()]
        errors += failures or ["the collector does not respond"]
    stores = inspect_buffer(directory, journal)
    if any(store.living and _count_pending(store) for store in stores):
        output.note("a running process also uses this directory and sends its own data")
    for store in stores:
        if store.living:
            continue
        errors += _describe_unreadable(store.unreadable)
        # The exporter reports success for an empty queue, even if it couldn't take a store over.
        if result and (pending := _count_pending(store)):
            errors.append(
                f"store {store.number} still has {plural(pending, 'item')}; check that this user "
                f"can write to its files in {directory}, and that no OTEL_*_EXPORTER environment "
                "variable disables their signal"
            )
    if errors:
        output.fail(ctx, ExitCode.UNREACHABLE, *errors)


def _parse_header(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name.strip():
        # Don't repeat the text, because it probably contains a credential.
        raise click.BadParameter("expected NAME=VALUE", param_hint="--header")
    return name.strip(), value.strip()
