# SPDX-License-Identifier: Apache-2.0
"""`heliograph collect`: a local OTLP collector that prints what it receives."""

from __future__ import annotations

import json
import queue
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import click

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import JSON_VERSION, Output, json_option, plural
from heliograph._cli.seconds import Seconds
from heliograph._cli.verdict import (
    print_lines,
    run_validation,
    start,
    validation_requested,
    verdict_options,
)
from heliograph._util.import_errors import install_hint
from heliograph.apps._process_signals import SIGNAL_POLL_INTERVAL_S, stop_on_signals
lazy from heliograph.apps.collect import Address, Batch, Receiver
lazy from heliograph.apps.collect._conformance.command import Command
lazy from heliograph.apps.collect._http_server import Origins
lazy from heliograph.apps.collect._page import ReceivedPage
lazy from heliograph.apps.collect._printed_views import LineBlock, View, Viewer, json_objects
lazy from heliograph.apps.collect._receiver import GRPC_PORT, HTTP_PORT
lazy from heliograph.apps.collect._started_program.sitecustomize import INSTALL_HINT
lazy from heliograph.apps.collect._terminal_text import (
    METRIC_COLUMNS,
    Line,
    metric_lines,
    sanitize_for_terminal,
)
lazy from heliograph.apps.collect.errors import BusyError
lazy from heliograph.metrics.errors import DirectoryError
lazy from heliograph.web._panels.application_packages import register_command

type BatchQueue = "queue.SimpleQueue[Batch | None]"
"""Batches to print. None stops the command.

A signal handler may enqueue None, which could deadlock on the lock of a `queue.Queue`.
"""

_DEFAULT_HTTP_ADDRESS: Final = "127.0.0.1:4318"
_DEFAULT_GRPC_ADDRESS: Final = "127.0.0.1:4317"
# When the queue is full, senders are told to retry.
_MAX_QUEUED_BATCHES: Final = 64
# How long to wait, after the command has exited, for open connections to close.
_DRAIN_TIMEOUT_S: Final = 2.0
# How long to wait, after a signal has stopped the command, for the processes that it has left.
_DESCENDANTS_TIMEOUT_S: Final = 5.0
# A shell adds this to the number of the signal that killed its command, to get its exit status.
_SHELL_SIGNAL_OFFSET: Final = 128

# How long after a service's first request to explain why no spans have arrived. SDKs export every
# 5 seconds by default.
_DIAGNOSIS_DELAY_S: Final = 10.0
_DIAGNOSIS_POLL_S: Final = 1.0

_NO_DATA_HINT: Final = """\
Nothing has arrived. In a Python application without its own telemetry, `collect` instruments
FastAPI, Starlette, Flask, Django, and plain ASGI applications under uvicorn. For other
frameworks, such as aiohttp, run:
{install_hint}
pip install opentelemetry-distro opentelemetry-sdk
OTEL_PYTHON_DISTRO=heliograph heliograph collect -- opentelemetry-instrument {command}"""

_EPILOG: Final = """\b
Examples:
  heliograph collect -- python app.py
  heliograph collect
  heliograph collect --catalog shop.yaml --strict --coverage -- npm test
  heliograph collect --web 127.0.0.1:8080
  heliograph collect --until-idle 5 --json | jq 'select(.kind == "span")'
"""


def _validate_origins(ctx: click.Context, option: click.Parameter, value: Any) -> Any:
    if value:
        try:
            Origins(value)
        except ValueError as error:
            raise click.BadParameter(str(error), ctx, option) from error
    return value


@click.command(epilog=_EPILOG, context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--http",
    metavar="HOST:PORT",
    help=f"OTLP/HTTP address, or off.  [{_DEFAULT_HTTP_ADDRESS}]",
)
@click.option(
    "--grpc", metavar="HOST:PORT", help=f"OTLP/gRPC; needs grpcio.  [{_DEFAULT_GRPC_ADDRESS}]"
)
@click.option("--duration", metavar="SECONDS", type=Seconds(), help="Exit after this time.")
@click.option(
    "--until-idle",
    metavar="SECONDS",
    type=Seconds(),
    help="Exit this long after the last data arrived.",
)
@click.option("--web", metavar="HOST:PORT", help="Also serve a live page.")
@click.option(
    "--allow-origin",
    metavar="URL",
    multiple=True,
    callback=_validate_origins,
    help="Allow a CORS origin. Repeatable.",
)
@verdict_options
@json_option
@click.pass_context
def collect(
    ctx: click.Context,
    /,
    command: tuple[str, ...],
    http: str | None,
    grpc: str | None,
    duration: float | None,
    until_idle: float | None,
    web: str | None,
    allow_origin: tuple[str, ...],
    output: Output,
    **options: Any,
) -> None:
    """Receive OTLP data and print it, or validate it against catalogs.

    Prints traces as trees, metrics as tables and logs as lines. With --catalog, it reports
    violations instead and fails on errors. If COMMAND is given, it runs until COMMAND exits.
    """
    http_address, grpc_address = _addresses(ctx, http, grpc, free=bool(command))
    if validation_requested(ctx, options):
        if web is not None:
            raise click.UsageError("--web and --catalog cannot be used together", ctx)
        create_receiver = partial(
            Receiver, http=http_address, grpc=grpc_address, origins=allow_origin
        )
        run_validation(ctx, output, options, command, create_receiver, duration, until_idle)
        return
    batches: BatchQueue = queue.SimpleQueue()
    shutdown = _Shutdown(batches, output, keeps_page_open=web is not None and output.rich)
    with (
        TemporaryDirectory(prefix="heliograph-") as reasons_directory,
        stop_on_signals(shutdown.on_signal),
        _live_page(web, command, output, _enqueuer(batches)) as put,
        Receiver(
            put, http=http_address, grpc=grpc_address, origins=allow_origin, waits=web is not None
        ) as receiver,
    ):
        session = _CollectSession(output, receiver, Path(reasons_directory))
        session.begin(grpc, has_command=bool(command))
        try:
            if command:
                shutdown.child = start(
                    command, receiver, output, shutdown.on_exit, Path(reasons_directory)
                )
            session.run(batches, duration, until_idle)
        finally:
            failure = shutdown.stop_child()
        if command:
            # Requests that were sent just before the exit may not have been read yet.
            receiver.drain(_DRAIN_TIMEOUT_S)
        # This data has been acknowledged to its senders, so print all of it.
        receiver.close()
        needs_hint = session.end(batches)
        session.warn_of_unmasked_values()
    if failure:
        output.note(failure)
        ctx.exit(ExitCode.FINDINGS)
    if needs_hint and command:
        output.note(_NO_DATA_HINT.format(install_hint=install_hint("otel"), command=shutdown.child))


class _Shutdown:
    """Decides when a run stops, based on signals and on the exit of its child command.

    Attributes:
        child: The child command, once it has started.
    """

    def __init__(self, batches: BatchQueue, output: Output, *, keeps_page_open: bool) -> None:
        self.child: Command | None = None
        self._batches = batches
        self._output = output
        self._keeps_page_open = keeps_page_open
        self._is_stopping = False
        self._child_was_stopped = False

    def on_signal(self, signum: int) -> None:
        """Forward a signal to the child, whose exit then stops the run, or else stop now."""
        self._is_stopping = True
        if self.child is None:
            self._stop()
        elif self.child.status is None:
            self._child_was_stopped = True
            self.child.signal(signum)
        else:
            # Ctrl-C reaches the whole process group, so it may have killed the child already.
            self._child_was_stopped = self.child.status in {-signum, _SHELL_SIGNAL_OFFSET + signum}
            self._stop()

    def on_exit(self, descendants_remain: bool) -> None:
        """Handle the exit of the child, or of its last descendant. This runs in another thread."""
        if self._is_stopping and descendants_remain:
            # They may be flushing their data, but they may also have missed the signal.
            timer = threading.Timer(_DESCENDANTS_TIMEOUT_S, self._stop)
            timer.daemon = True
            timer.start()
        elif descendants_remain:
            self._output.note(
                "The command has exited, but its child processes are still running; "
                "press Ctrl-C to stop."
            )
        elif self._keeps_page_open and not self._is_stopping:
            self._output.note("The command has exited. The page stays up until you press Ctrl-C.")
        else:
            self._stop()

    def stop_child(self) -> str:
        """Stop the child, and return its failure if it had failed before it was told to stop."""
        self._is_stopping = True
        if self.child is None:
            return ""
        failure = "" if self._child_was_stopped else self.child.failure
        self.child.end()
        return failure

    def _stop(self) -> None:
        self._batches.put(None)


def _addresses(
    ctx: click.Context, http: str | None, grpc: str | None, *, free: bool
) -> tuple[Address | None, Address | None]:
    # A child command gets the port from its environment, so any free port will do.
    any_port = "127.0.0.1:0" if free else None
    http_address = _parse_address(
        ctx, "--http", http or any_port or _DEFAULT_HTTP_ADDRESS, HTTP_PORT
    )
    grpc_address = None
    if grpc is not None or find_spec("grpc") is not None:
        grpc_address = _parse_address(
            ctx, "--grpc", grpc or any_port or _DEFAULT_GRPC_ADDRESS, GRPC_PORT
        )
    if http_address is None and grpc_address is None:
        msg = "both --http and --grpc are off; turn one on"
        raise click.UsageError(msg, ctx)
    return http_address, grpc_address


def _parse_address(ctx: click.Context, option: str, text: str, port: int) -> Address | None:
    if text == "off":
        return None
    try:
        return Address.parse(text, port)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint=option) from error


def _enqueuer(batches: BatchQueue, max_size: int = _MAX_QUEUED_BATCHES) -> Callable[[Batch], None]:
    def put(batch: Batch) -> None:
        if batches.qsize() >= max_size:
            raise BusyError
        batches.put(batch)

    return put


class _NoDataDiagnosis:
    """Explains why a service that has handled requests sends no spans, using its own reports."""

    def __init__(self, reasons: Path, output: Output) -> None:
        self._reasons = reasons
        self._output = output

    def print_reasons(self, delay_s: float = _DIAGNOSIS_DELAY_S) -> bool:
        """Print the reasons and return True if a request was handled at least `delay_s` ago."""
        reason_files = [*self._reasons.iterdir()]
        if not any(time.time() - file.stat().st_mtime >= delay_s for file in reason_files):
            return False
        self._output.note("The service has handled requests, but no spans have arrived.")
        for reason in sorted({file.read_text("utf-8") for file in reason_files} - {""}):
            self._output.note(reason.replace(INSTALL_HINT, install_hint("otel")))
        return True


class _CollectSession:
    """Counts and prints the data received during one run."""

    def __init__(self, output: Output, receiver: Receiver, reasons: Path) -> None:
        self._output = output
        self._receiver = receiver
        self._viewer = Viewer()
        self._counts: Counter[str] = Counter()
        self._diagnosis: _NoDataDiagnosis | None = _NoDataDiagnosis(reasons, output)

    def begin(self, grpc: str | None, *, has_command: bool) -> None:
        """Announce the listen addresses. `grpc` is the value of that option."""
        receiver = self._receiver
        note = self._output.note
        listening = [
            (protocol, address)
            for protocol, address in (("HTTP", receiver.http), ("gRPC", receiver.grpc))
            if address is not None
        ]
        if self._output.json:
            self._print_object(
                "listening", {protocol.lower(): str(address) for protocol, address in listening}
            )
        where = " and ".join(f"{protocol} at {address}" for protocol, address in listening)
        if not has_command:  # a child command gets the address from its environment
            note(f"Listening for OTLP over {where}; press Ctrl-C to stop.")
            if grpc is None and receiver.grpc is None:
                note(f"gRPC is off. To enable it: {install_hint('otel-grpc')}")
        for _, address in listening:
            if not address.loopback:
                note(
                    f"Warning: other machines can reach {address} and send data to it. "
                    "There is no authentication."
                )

    def run(self, batches: BatchQueue, duration: float | None, until_idle: float | None) -> None:
        """Print batches until the queue yields None or one of the time limits expires."""
        stop_at = None if duration is None else time.monotonic() + duration
        idle_at = None
        while True:
            now = time.monotonic()
            if self._diagnosis is not None and (
                self._counts["spans"] or self._diagnosis.print_reasons()
            ):
                self._diagnosis = None
            next_poll = None if self._diagnosis is None else now + _DIAGNOSIS_POLL_S
            deadlines = [
                deadline
                for deadline in (self._viewer.next_due(), stop_at, idle_at, next_poll)
                if deadline is not None
            ]
            wake_at = min([*deadlines, now + SIGNAL_POLL_INTERVAL_S])
            try:
                batch = batches.get(timeout=max(0.0, wake_at - now))
            except queue.Empty:
                pass
            else:
                if batch is None:
                    return
                now = time.monotonic()
                self._handle_batch(batch, now)
                idle_at = None if until_idle is None else now + until_idle
            now = time.monotonic()
            if not self._output.json:
                self._show(self._viewer.due(now))
            if any(deadline is not None and deadline <= now for deadline in (stop_at, idle_at)):
                return

    def end(self, batches: BatchQueue) -> bool:
        """Print the remaining data and the summary. Return True if inexplicably nothing arrived."""
        while not batches.empty():
            batch = batches.get()
            if batch is not None:
                self._handle_batch(batch, 0.0)
        self._show(self._viewer.rest())
        explained = (
            self._diagnosis is None
            or self._counts["spans"] > 0
            or self._diagnosis.print_reasons(delay_s=0.0)
        )
        refused = self._receiver.intake.refused
        silent = not (explained or refused or any(self._counts.values()))
        if self._output.json:
            self._print_object(
                "summary",
                {
                    **{kind: self._counts[kind] for kind in ("spans", "points", "logs")},
                    "refused": {str(status): refused[status] for status in sorted(refused)},
                    "unmasked": sorted(self._viewer.unmasked),
                },
            )
            return silent
        parts = [
            plural(self._counts["spans"], "span"),
            plural(self._counts["points"], "metric point"),
            plural(self._counts["logs"], "log record"),
        ]
        if refused:
            reasons = ", ".join(f"{refused[status]} with {status}" for status in sorted(refused))
            parts.append(f"{plural(sum(refused.values()), 'request')} refused ({reasons})")
        self._output.note(f"Received {', '.join(parts)}.")
        if refused:
            self._output.note(f"Last refused: {self._receiver.intake.refusals[-1]}")
        return silent

    def warn_of_unmasked_values(self) -> None:
        if names := ", ".join(map(sanitize_for_terminal, sorted(self._viewer.unmasked))):
            self._output.note(
                "Warning: values that look secret arrived unmasked, and would reach a real "
                f"collector in full: {names}. List harmless attributes in HELIOGRAPH_ALLOW_NAMES."
            )

    def _handle_batch(self, batch: Batch, now: float) -> None:
        self._counts["spans"] += len(batch.spans)
        self._counts["points"] += sum(len(metric.points) for metric in batch.metrics)
        self._counts["logs"] += len(batch.logs)
        if self._output.json:
            for item in json_objects(batch, self._viewer.unmasked):
                self._print_object(item.pop("kind"), item)
        else:
            self._show(self._viewer.add(batch, now))

    def _print_object(self, kind: str, data: dict[str, Any]) -> None:
        payload = {"version": JSON_VERSION, "command": "collect", "kind": kind, **data}
        self._output.line(json.dumps(payload, ensure_ascii=False, allow_nan=False))

    def _show(self, views: Iterable[View]) -> None:
        for view in views:
            if isinstance(view, LineBlock):
                self._lines(view.lines)
                continue
            if view.service:
                self._lines([[("metrics  ", "dim"), (sanitize_for_terminal(view.service), "cyan")]])
            if self._output.rich:
                self._lines(metric_lines(view.rows))
            else:
                self._output.table(METRIC_COLUMNS, view.rows)

    def _lines(self, lines: Iterable[Line]) -> None:
        print_lines(self._output, lines)


@contextmanager
def _live_page(
    listen: str | None, command: tuple[str, ...], output: Output, put: Callable[[Batch], None]
) -> Iterator[Callable[[Batch], None]]:
    """Serve the live page if `listen` is set, and yield a callback that feeds it and `put`."""
    if listen is None:
        yield put
        return
    register_command(command)
    with ExitStack() as opened:
        try:
            page = opened.enter_context(ReceivedPage(Address.parse(listen, 0)))
        except (OSError, ValueError, DirectoryError) as error:
            reason = getattr(error, "strerror", None) or str(error)
            raise click.BadParameter(reason, param_hint="--web") from error
        page.announce(output.note)

        def take(batch: Batch) -> None:
            put(batch)
            page.take(batch)

        yield take
