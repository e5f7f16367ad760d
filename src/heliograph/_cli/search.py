# SPDX-License-Identifier: Apache-2.0
"""`heliograph search`: search the requests and logs stored by a service's live page."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option
from heliograph._util.formatting import format_duration
lazy from heliograph.web._history import History
lazy from heliograph.web._history.database import FILE_NAME
lazy from heliograph.web._history.search import skip_remaining_logs
lazy from heliograph.web._history.shared_traces import trace_id_of
lazy from heliograph.web._page.settings import find_data_directories
lazy from heliograph.web._panels.stack_traces import without_folded_frames

_EPILOG: Final = """\b
Examples:
  heliograph search A-17
  heliograph search tenant=nordwind --failed --json
"""
_STACKTRACE: Final = "exception.stacktrace"
# A path or a log message must not be able to forge another result.
_LINE_BREAKS: Final = str.maketrans("\n\r", "␊␍")
_SEARCH_TIMEOUT_S: Final = 30.0
"""Searching a full 256 MiB history takes a few seconds."""


class _Result(NamedTuple):
    """A matching request or log record, with the keys that `--json` prints."""

    kind: Literal["request", "log"]
    data: dict[str, Any]


@dataclass
class _Matches:
    results: list[_Result] = field(default_factory=list)
    timed_out: bool = False


@click.command(epilog=_EPILOG)
@click.argument("words", nargs=-1)
@click.option("--failed", is_flag=True, help="Show only failed requests.")
@click.option(
    "--limit",
    metavar="N",
    type=click.IntRange(1, 1000),
    default=10,
    show_default=True,
    help="Maximum number of results.",
)
@click.option(
    "--directory",
    metavar="DIR",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="The service's working directory or its page's data directory.  [default: .]",
)
@json_option
@click.pass_context
def search(
    ctx: click.Context,
    words: tuple[str, ...],
    failed: bool,
    limit: int,
    directory: Path | None,
    output: Output,
) -> None:
    """Search the requests stored by a service's live page, newest first.

    A request matches if its spans or logs contain all WORDS; `order.id=4711` matches an attribute.
    Failed requests are shown with their stack trace. Log records outside of requests are searched
    too. Exits with 1 if nothing matches.
    """
    matches = _Matches()
    for history in _histories(ctx, output, directory):
        try:
            # One extra match shows whether there are more than the limit.
            _search_history(history, " ".join(words), matches, failed=failed, limit=limit + 1)
        except sqlite3.Error as error:
            output.fail(ctx, ExitCode.UNREACHABLE, f"{history.file} can't be read: {error}")
    results = sorted(matches.results, key=lambda result: -result.data["at"])
    _print_results(output, results[:limit])
    if len(results) > limit:
        output.note(f"Showing the newest {limit}. Use --limit to see more.")
    if matches.timed_out:
        output.fail(
            ctx,
            ExitCode.TIMEOUT,
            f"the results are incomplete, because the search timed out after "
            f"{_SEARCH_TIMEOUT_S:g} s; use more specific words",
        )
    if not results:
        if not output.json:
            output.note("No matches.")
        ctx.exit(ExitCode.FINDINGS)


def _print_results(output: Output, results: Sequence[_Result]) -> None:
    if output.json:
        output.document(
            {
                "requests": [result.data for result in results if result.kind == "request"],
                "logs": [result.data for result in results if result.kind == "log"],
            }
        )
        return
    for kind, data in results:
        lines = _format_request(data) if kind == "request" else _format_standalone_log(data)
        for line in lines:
            output.line(line.translate(_LINE_BREAKS))


def _histories(ctx: click.Context, output: Output, directory: Path | None) -> list[History]:
    if directory is None:
        candidates = find_data_directories(Path.cwd())
    else:
        candidates = [directory, *find_data_directories(directory.resolve())]
    files = [path / FILE_NAME for path in candidates if (path / FILE_NAME).exists()]
    if not files:
        place = f"in {directory}" if directory else f"of a service that was started in {Path.cwd()}"
        output.fail(
            ctx,
            ExitCode.UNREACHABLE,
            f"there is no live page {place}; start the service with heliograph collect --web "
            "127.0.0.1:8080 -- COMMAND, mount a page with heliograph.web.asgi(page=True), or "
            "specify its directory with --directory",
        )
    return [History(file) for file in files]


def _search_history(
    history: History, text: str, matches: _Matches, *, failed: bool, limit: int
) -> None:
    """Add the newest matches in one history to `matches`, until there are `limit` requests."""
    seen: set[str] = set()
    log_count = 0
    cursor: str | None = ""
    deadline = time.monotonic() + _SEARCH_TIMEOUT_S
    while cursor is not None and len(seen) < limit:
        if time.monotonic() >= deadline:
            matches.timed_out = True
            return
        page = history.search(text, begin=cursor)
        cursor = page["rest"]
        if not failed:
            # A record may have the ID of a trace that is unsampled, unfinished or evicted.
            stored_ids = {trace_id_of(summary["id"]) for summary in page["traces"]}
            for _, log in page["logs"]:
                if log["trace"] not in stored_ids:
                    del log["rank"]  # only the page ranks its results
                    matches.results.append(_Result("log", log))
                    log_count += 1
        if cursor is not None and log_count >= limit:
            # The remaining records are too old to be shown, and so are their requests.
            cursor = skip_remaining_logs(cursor)
        for summary in page["traces"]:
            has_failed = summary["errors"] and not summary["handled"]
            if summary["id"] in seen or (failed and not has_failed):
                continue
            if (trace := history.trace(summary["id"])) is None:  # evicted in the meantime
                continue
            seen.add(summary["id"])
            failed_spans = [span for span in trace["spans"] if span["status"] == "error"]
            request = {
                **summary,
                "id": trace_id_of(summary["id"]),
                "failed": failed_spans,
                "logs": trace["logs"],
                "log_count": trace["log_count"],
            }
            del request["rank"]
            matches.results.append(_Result("request", request))


def _format_request(request: Mapping[str, Any]) -> Iterator[str]:
    columns = [
        _format_time(request["at"]),
        request["name"],
        request["about"],
        format_duration(request["took"]),
        request["from"],
        f"trace {request['id']}",
    ]
    yield "  ".join(filter(None, columns))
    printed_reasons: set[str] = set()
    for span in reversed(request["failed"]):  # innermost first, since it is the root cause
        reasons = [*filter(None, map(_describe_exception, span["events"]))] or [span["message"]]
        if new_reasons := [reason for reason in reasons if reason not in printed_reasons]:
            printed_reasons.update(new_reasons)
            yield f"  failed: {span['name']}"
            for reason in new_reasons:
                yield from _format_stack_trace(reason)
    if omitted := request["log_count"] - len(request["logs"]):
        yield f"  ({omitted} of {request['log_count']} log records omitted)"
    # An exception that the application handled itself only appears in a log record.
    printed = {_exception_key(event) for span in request["failed"] for event in span["events"]}
    for log in request["logs"]:
        yield f"  {_format_log(log)}"
        if (exception := _describe_exception(log)) and _exception_key(log) not in printed:
            printed.add(_exception_key(log))
            yield from _format_stack_trace(exception)


def _format_standalone_log(log: Mapping[str, Any]) -> Iterator[str]:
    yield _format_log(log)
    yield from _format_stack_trace(_describe_exception(log))


def _describe_exception(record: Mapping[str, Any]) -> str:
    """Return the exception of a span event or log record, or an empty string if it has none."""
    class_name, message, stack = (
        str(record["attributes"].get(key) or "")
        for key in ("exception.type", "exception.message", _STACKTRACE)
    )
    # Go's stack traces, for example, are optional and don't mention the error.
    short_name = class_name.rpartition(".")[2]
    if stack and any(part and part in stack for part in (short_name, message)):
        return stack
    headline = ": ".join(filter(None, [class_name, message]))
    return "\n".join(filter(None, [headline, stack]))


def _format_stack_trace(text: str) -> Iterator[str]:
    return (f"    {line}" for line in without_folded_frames(text).splitlines())


def _exception_key(record: Mapping[str, Any]) -> tuple[str, str]:
    """Return the exception class and message of a span event or log record."""
    attributes = record["attributes"]
    # Spans include the class's module, but log records may not.
    class_name = str(attributes.get("exception.type")).rpartition(".")[2]
    return class_name, str(attributes.get("exception.message"))


def _format_log(log: Mapping[str, Any]) -> str:
    text = " ".join(str(part) for part in (log["name"], log["body"]) if part)
    return f"{_format_time(log['at'])}  {text.strip()}"


def _format_time(unix_ms: float) -> str:
    """Format a time of day, with its date unless that is today."""
    moment = time.localtime(unix_ms / 1000)
    date = time.strftime("%Y-%m-%d", moment)
    clock = time.strftime("%H:%M:%S", moment)
    today = time.strftime("%Y-%m-%d", time.localtime(time.time()))
    return clock if date == today else f"{date} {clock}"
