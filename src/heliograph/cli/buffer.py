# SPDX-License-Identifier: Apache-2.0
"""`heliograph buffer`: inspect, export or send the contents of the disk buffer."""

from __future__ import annotations

import csv
import sys
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

import click

from heliograph.cli.exit_codes import ExitCode
from heliograph.cli.output import json_option, plural

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from heliograph.cli.output import Output
    from heliograph.store.inspection import Contents
    from heliograph.store.settings import Signal

_EPILOG: Final = """\b
Examples:
  heliograph buffer /var/lib/gateway
  heliograph buffer export /var/lib/gateway > readings.csv
  heliograph buffer send /var/lib/gateway http://localhost:4318
"""
# Time between the two samples from which the drain rate is calculated.
_SAMPLE_INTERVAL_S: Final = 2.0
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


_directory_argument: Final = click.argument(
    "directory", type=click.Path(exists=True, file_okay=False)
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
def show(directory: str, journal: str | None, output: Output) -> None:
    """Show the size and age of the backlog, and how long it will take to drain.

    Each process has its own store. The drain rate is measured over two seconds.
    """
    from heliograph.store.inspection import inspect_buffer

    found = inspect_buffer(directory, journal)
    if any(each.living and _count_pending(each) for each in found):
        time.sleep(_SAMPLE_INTERVAL_S)
        before, found = {each.number: each for each in found}, inspect_buffer(directory, journal)
    else:
        before = {}
    stores = [_document(each, before.get(each.number)) for each in found]
    if output.json:
        output.document({"folder": directory, "stores": stores})
        return
    output.table(
        ("store", "signal", "items", "size", "since", "state"),
        [
            (
                str(store["store"]),
                signal,
                f"{waiting['items']:,}",
                _format_size(waiting["size"]),
                waiting["since"],
                waiting["state"],
            )
            for store in stores
            for signal, waiting in store["waiting"].items()
        ],
    )
    for each in found:
        for path, reason in each.unreadable.items():
            output.note(f"{path} can't be read: {reason}")
        if each.refused:
            output.note(
                f"store {each.number} has {plural(each.refused, 'request')} that the collector "
                f"refused; to view them, run: heliograph buffer export --refused {directory}"
            )
    if not any(_count_pending(each) for each in found):
        output.note("the buffer is empty")
    elif any(_count_pending(each) and not each.living for each in found):
        output.note(
            "data left by an exited process is sent within a minute by any other process that "
            f"uses this directory; to send it now, run: heliograph buffer send {directory}"
        )


def _count_pending(contents: Contents) -> int:
    return sum(each.items for each in contents.waiting.values())


def _document(now: Contents, before: Contents | None) -> dict[str, Any]:
    waiting = {}
    for signal, found in now.waiting.items():
        if not found.items:
            continue
        seconds = None
        if not now.living:
            state = "left by a process"
        elif before is None or before.waiting[signal].items <= found.items:
            state = "waiting for the collector"
        else:
            speed = (before.waiting[signal].items - found.items) / _SAMPLE_INTERVAL_S
            seconds = round(found.items / speed, 1)
            state = f"empty in {_format_duration(seconds)}, at {speed:,.0f} items/s"
        oldest = datetime.fromtimestamp(found.since / 1e9, UTC).isoformat(timespec="seconds")
        waiting[signal] = {
            "items": found.items,
            "size": found.size,
            "since": oldest,
            "seconds_to_drain": seconds,
            "state": state,
        }
    return {"store": now.number, "living": now.living, "waiting": waiting, "refused": now.refused}


def _format_size(size: float) -> str:
    for unit in ("B", "KiB", "MiB"):
        if size < 1024:
            return f"{size:.3g} {unit}"
        size /= 1024
    return f"{size:.3g} GiB"


def _format_duration(seconds: float) -> str:
    if seconds < 90:
        return f"{seconds:.0f} s"
    minutes = round(seconds / 60)
    return f"{minutes} min" if minutes < 90 else f"{minutes / 60:.1f} h"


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
def export(
    directory: str, journal: str | None, signal: Signal, refused: bool, output: Output
) -> None:
    """Print the buffered data as CSV without removing it.

    With --json, each line is an OTLP/JSON request that the OpenTelemetry Collector can read from a
    file. The latest readings of a running process may still be in memory and are not included.
    """
    from heliograph.apps.buffer_export import json_line
    from heliograph.store.inspection import requests

    if not output.json:
        _write_csv(signal, lambda: requests(directory, signal, journal, refused=refused))
        return
    for request in requests(directory, signal, journal, refused=refused):
        output.line(json_line(signal, request))


def _write_csv(signal: Signal, read: Callable[[], Iterable[bytes]]) -> None:
    from heliograph.apps.buffer_export import COLUMNS, rows

    # Read the data twice, because the header needs all column names before the first row.
    names: dict[str, None] = {}
    for request in read():
        for _, attributes in rows(signal, request):
            names.update(dict.fromkeys(attributes))
    _write_rows([(*COLUMNS[signal], *names)])
    for request in read():
        _write_rows(
            (*values, *(attributes.get(name, "") for name in names))
            for values, attributes in rows(signal, request)
        )


def _write_rows(lines: Iterable[Sequence[object]]) -> None:
    csv.writer(sys.stdout, lineterminator="\n").writerows(lines)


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
    from heliograph.apps.buffer_export import export_buffer
    from heliograph.otel import ConfigurationError
    from heliograph.store.inspection import inspect_buffer

    pairs = dict(_parse_header(each) for each in headers)
    try:
        ended = export_buffer(
            directory,
            endpoint,
            pairs,
            journal,
            lambda items: output.note(f"{items:,} items pending"),
        )
    except ConfigurationError as error:
        raise click.UsageError("; ".join(map(str, error.faults))) from None
    if ended is None:
        raise click.UsageError("OTEL_SDK_DISABLED is true, so nothing is sent; unset it")
    result, signals = ended[0], ended[1].signals
    sent = {signal: each.exported for signal, each in signals.items()}
    remaining = {signal: each.queued for signal, each in signals.items()}
    dropped = {signal: dict(each.dropped) for signal, each in signals.items() if each.dropped}
    if output.json:
        output.document({"sent": sent, "left": remaining, "dropped": dropped})
    else:
        output.line(f"{sum(sent.values()):,} items sent, {sum(remaining.values()):,} left")
    for signal, reasons in dropped.items():
        for reason, count in reasons.items():
            output.note(f"{count:,} items of {signal} were dropped: {reason}")
    if any(each.living and _count_pending(each) for each in inspect_buffer(directory, journal)):
        output.note("a running process also uses this directory and sends its own data")
    if not result:
        errors = [f"{signal}: {error}" for signal, error in result.errors.items()]
        output.fail(ctx, ExitCode.UNREACHABLE, *(errors or ["the collector does not respond"]))


def _parse_header(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name.strip():
        raise click.BadParameter(f"expected NAME=VALUE, got {text!r}", param_hint="--header")
    return name.strip(), value.strip()
