# SPDX-License-Identifier: Apache-2.0
"""`heliograph collect --catalog`: validate received telemetry against catalogs."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from shutil import get_terminal_size
from typing import Any, Final

import click
lazy from rich.text import Text

from heliograph._cli.completion import complete_catalog
from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.new_files import NewFile
from heliograph._cli.output import JSON_VERSION, Output
from heliograph.apps._process_signals import stop_on_signals
lazy from heliograph._util.files.problems import listing
lazy from heliograph.apps.collect import Batch, Receiver
lazy from heliograph.apps.collect._conformance.command import (
    DATA,
    Command,
    Run,
    environment,
    suppressing_variables,
    with_auto_instrumentation,
)
lazy from heliograph.apps.collect._conformance.expected import Expectations, of_documents
lazy from heliograph.apps.collect._conformance.findings import read_baseline, write_baseline
lazy from heliograph.apps.collect._conformance.report import (
    Outcome,
    conclude,
    junit,
    lines,
    outcome_to_json,
)
lazy from heliograph.apps.collect._conformance.validator import Validator
lazy from heliograph.apps.collect._conformance.weaver_registry import is_registry, read_registry
lazy from heliograph.apps.collect._terminal_text import Line, wrap_line
lazy from heliograph.catalog import Catalog
lazy from heliograph.catalog._discovery.registry import OtherLibraries
lazy from heliograph.catalog._find import load_documents
lazy from heliograph.catalog._patterns import compile_pattern, suggest

_OPTIONS: Final = (
    click.option(
        "--catalog",
        "catalogs",
        metavar="CATALOG",
        multiple=True,
        shell_complete=complete_catalog,
        help="Validate against this catalog. Repeatable.",
    ),
    click.option("--strict", is_flag=True, help="Also fail on warnings and refused requests."),
    click.option("--coverage", is_flag=True, help="Fail if a declared signal is never received."),
    click.option(
        "--only", metavar="PATTERN", multiple=True, help="Validate only these names. Repeatable."
    ),
    click.option(
        "--baseline",
        metavar="FILE",
        type=NewFile(path_type=Path, overwrite=False),
        help="Known findings to ignore; created if missing.",
    ),
    click.option(
        "--junit",
        metavar="FILE",
        type=NewFile(path_type=Path),
        help="Write the report as JUnit XML.",
    ),
)


@dataclass(frozen=True, slots=True)
class _Settings:
    """The values of `_OPTIONS`."""

    catalogs: tuple[str, ...]
    strict: bool
    coverage: bool
    only: tuple[str, ...]
    baseline: Path | None
    junit: Path | None


def verdict_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the validation options to a command."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def validation_requested(ctx: click.Context, options: dict[str, Any]) -> bool:
    """Return whether `--catalog` is set. Reject other validation options if it is not."""
    if options["catalogs"]:
        return True
    for name, value in options.items():
        if value:
            msg = f"--{name.replace('_', '-')} needs a catalog; add --catalog FILE.yaml"
            raise click.UsageError(msg, ctx)
    return False


def run_validation(
    ctx: click.Context,
    output: Output,
    options: dict[str, Any],
    arguments: Sequence[str],
    receive: Callable[[Callable[[Batch], None]], Receiver],
    duration: float | None,
    until_idle: float | None,
) -> None:
    """Receive and validate telemetry, print the report, and exit with the result's code."""
    settings = _Settings(**options)
    validator = _create_validator(ctx, settings)
    baseline = _read_baseline(ctx, settings.baseline)
    run = Run(output.note, duration, until_idle)
    run_errors: list[str] = []

    def on_batch(batch: Batch) -> None:
        validator.add(batch)
        run.notify(DATA)

    with stop_on_signals(run.notify), receive(on_batch) as receiver:
        _announce(output, receiver, silent=bool(arguments))
        if arguments:
            run_errors = run.command(receiver, start(arguments, receiver, output, run.ended))
        else:
            run.wait(receiver)
        receiver.close()
    outcome = conclude(
        validator,
        strict=settings.strict,
        coverage=settings.coverage,
        exceptions=any(pattern.endswith("exception") for pattern in settings.only),
        known=baseline or (),
        filtered=bool(settings.only),
        refused=receiver.intake.refused,
        refusal=next(reversed(receiver.intake.refusals), None),
        run_errors=run_errors,
    )
    _report(output, outcome, settings.junit)
    if settings.baseline is not None:
        if baseline is None:
            _create_baseline(output, outcome, settings.baseline)
        else:
            _report_stale_lines(output, outcome, settings.baseline)
    if run.interrupted and arguments:
        ctx.exit(ExitCode.INTERRUPTED)
    codes = {"passed": ExitCode.OK, "failed": ExitCode.FINDINGS, "nothing": ExitCode.NOTHING}
    ctx.exit(codes[outcome.result])


def _create_validator(ctx: click.Context, settings: _Settings) -> Validator:
    expected = _expectations(settings.catalogs)
    _check_patterns(ctx, settings.only, [signal.name for signal in expected])
    catalog_names = {name for name, _version in (signal.scope for signal in expected)}
    libraries = OtherLibraries(besides={*catalog_names, *settings.catalogs})
    return Validator(expected, only=settings.only, libraries=libraries)


def _expectations(catalogs: Sequence[str]) -> Expectations:
    registries = [location for location in catalogs if is_registry(location)]
    catalog_paths = [location for location in catalogs if location not in registries]
    expected = of_documents(
        Catalog(load_documents(*catalog_paths)).documents if catalog_paths else ()
    )
    for location in registries:
        expected.add(read_registry(location))
    return expected


def _check_patterns(ctx: click.Context, patterns: Iterable[str], names: Collection[str]) -> None:
    """Reject a pattern that matches nothing, because the run would validate nothing."""
    for pattern in patterns:
        matches = compile_pattern(pattern).fullmatch
        if not any(matches(f"{name}.") for name in names):
            msg = f"nothing declared matches {pattern!r}; {suggest(pattern, names)}"
            raise click.BadParameter(msg, ctx, param_hint="--only")


def _read_baseline(ctx: click.Context, path: Path | None) -> Collection[str] | None:
    """Return the baseline of known findings, or None if its file has yet to be created."""
    if path is None:
        return ()
    try:
        return read_baseline(path)
    except ValueError as error:
        raise click.BadParameter(str(error), ctx, param_hint="--baseline") from error


def _announce(output: Output, receiver: Receiver, *, silent: bool) -> None:
    listening = {
        protocol: str(address)
        for protocol, address in (("http", receiver.http), ("grpc", receiver.grpc))
        if address is not None
    }
    if output.json:
        _print_object(output, "listening", listening)
    if not silent:
        where = " and ".join(listening.values())
        output.note(f"Listening for OTLP at {where}; press Ctrl-C to stop.")


def start(
    arguments: Sequence[str],
    receiver: Receiver,
    output: Output,
    ended: Callable[[bool], None],
    reasons: Path | None = None,
) -> Command:
    """Start a child command that exports to the receiver.

    If `reasons` is set, Python web services are auto-instrumented; see `with_auto_instrumentation`.
    """
    address = receiver.http or receiver.grpc
    assert address is not None, "the receiver listens for HTTP or gRPC"
    variables = environment(os.environ, address, grpc=receiver.http is None)
    if reasons is not None:
        variables = with_auto_instrumentation(variables, reasons)
    else:  # undeclared events would be reported as findings
        variables = {"HELIOGRAPH_UNDECLARED": "drop", **variables}
    if hidden := suppressing_variables(variables):
        output.note(f"Some of the command's telemetry is disabled by {', '.join(hidden)}.")
    try:
        return Command(arguments, variables, ended, quiet=output.json)
    except OSError as error:
        msg = f"cannot run {arguments[0]!r}: {error.strerror}"
        raise click.UsageError(msg) from error


def _report(output: Output, outcome: Outcome, junit_path: Path | None) -> None:
    if output.json:
        _print_object(output, "verdict", outcome_to_json(outcome))
    else:
        print_lines(output, map(_split_words, lines(outcome)))
    if junit_path is not None:
        junit_path.write_bytes(junit(outcome))


def _create_baseline(output: Output, outcome: Outcome, path: Path) -> None:
    if outcome.is_complete:
        write_baseline(path, outcome.findings)
        output.note(f"Wrote {path}: from now on only other findings fail.")
    else:
        output.note(f"Did not write {path}, because the run is incomplete.")


def _report_stale_lines(output: Output, outcome: Outcome, path: Path) -> None:
    if count := len(outcome.stale_baseline):
        lines_are = "1 line is" if count == 1 else f"{count} lines are"
        output.note(f"{lines_are} no longer needed in {path}: {listing(outcome.stale_baseline, 3)}")


def _print_object(output: Output, kind: str, data: dict[str, Any]) -> None:
    payload = {"version": JSON_VERSION, "command": "collect", "kind": kind, **data}
    output.line(json.dumps(payload, ensure_ascii=False, allow_nan=False))


def _split_words(line: Line) -> Line:
    """Split a line into words so that it can be wrapped between any two of them."""
    return [(word, style) for text, style in line for word in re.split(r"(?<=\S)(?= \S)", text)]


def print_lines(output: Output, lines: Iterable[Line]) -> None:
    """Print lines, colored and wrapped if the output is a terminal."""
    if not output.rich:
        for line in lines:
            output.line("".join(text for text, _ in line).rstrip())
        return
    width = get_terminal_size().columns
    wrapped = (part for line in lines for part in wrap_line(line, width))
    output.show(*(Text.assemble(*part) for part in wrapped))
