# SPDX-License-Identifier: Apache-2.0
"""`heliograph demo`: a one-minute demonstration of gateway failover."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Final

import click
lazy from rich.console import Console
lazy from rich.live import Live

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.output import Output, json_option
from heliograph._cli.seconds import Seconds
from heliograph._util.preloading import preload
from heliograph.apps._process_signals import HANG_UP
lazy from heliograph.apps._demo import Demo, checks
lazy from heliograph.apps._demo.checks import summarize_checks
lazy from heliograph.apps._demo.terminal import render_live_view, result_label, seen_events, summary
lazy from heliograph.apps._demo.web import play_with_page
lazy from heliograph.apps.collect._receiver import Address
lazy from heliograph.otel import ConfigurationError
lazy from heliograph.otel._settings.configuration import Options, resolve_settings

_MIN_DURATION_S: Final = 5.0
_DEFAULT_WEB_PORT: Final = 8470

_EPILOG: Final = """\b
Examples:
  heliograph demo
  heliograph demo --seconds 20 --headless
  heliograph demo --endpoint http://localhost:4318
  heliograph demo --web --seconds 600
"""


@click.command(epilog=_EPILOG)
@click.option(
    "--seconds",
    type=Seconds(_MIN_DURATION_S, inclusive=True),
    default=60,
    show_default=True,
    help="Duration of the demo; it may run longer on a busy machine.",
)
@click.option(
    "--endpoint",
    metavar="URL",
    callback=lambda _ctx, _parameter, text: _validate_endpoint(text),
    help="A collector to export to, instead of the built-in one.",
)
@click.option("--headless", is_flag=True, help="Print lines instead of the live display.")
@click.option(
    "--web",
    metavar="[HOST:PORT]",
    is_flag=False,
    flag_value=f"127.0.0.1:{_DEFAULT_WEB_PORT}",
    callback=lambda _ctx, _parameter, text: _parse_address(text),
    help=f"Also serve a gateway's web page, by default at 127.0.0.1:{_DEFAULT_WEB_PORT}.",
)
@click.option("--events", is_flag=True, help="List the emitted events at the end.")
@json_option
@click.pass_context
def demo(
    ctx: click.Context,
    seconds: float,
    endpoint: str | None,
    headless: bool,
    web: Address | None,
    events: bool,
    output: Output,
) -> None:
    """Watch gateways poll simulated devices, fail over and recover.

    Starts six simulated Modbus devices, three gateways that share them, and a collector, all on
    this machine, and kills one gateway halfway through. At the end it prints ten checks, and exits
    with 0 if all of them passed.
    """
    # Only the child processes need these. Importing them here produces the installation hint.
    for package in ("anyio", "pymodbus"):
        import_module(package)
    preload(Demo)  # the live view would hide that hint
    started_at = time.monotonic()

    def say(text: str) -> None:
        if not output.json:
            output.line(f"{time.monotonic() - started_at:5.1f} s  {text}")

    demos: list[Demo] = []
    try:
        if output.json or headless or not output.rich:
            # With --json, stdout holds a single document, so the page's URL goes to stderr.
            told = output.note if output.json else say
            _run_demo(seconds, endpoint, web, demos, say=say, told=told)
        else:
            _run_live(seconds, endpoint, web, demos, output.note)
    except RuntimeError as error:  # a child process exited unexpectedly
        output.fail(ctx, ExitCode.FINDINGS, str(error))
    except KeyboardInterrupt:
        if demos:
            _report_checks(demos[0], output, events=events, interrupted=True)
        raise
    if not _report_checks(demos[0], output, events=events):
        ctx.exit(ExitCode.FINDINGS)


def _validate_endpoint(text: str | None) -> str | None:
    if text is not None:
        try:
            resolve_settings(Options(endpoint=text), {})
        except ConfigurationError as error:
            raise click.BadParameter(str(error.faults[0])) from error
    return text


def _parse_address(text: str | None) -> Address | None:
    if text is None:
        return None
    try:
        return Address.parse(text, _DEFAULT_WEB_PORT)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def _run_demo(
    seconds: float,
    endpoint: str | None,
    web: Address | None,
    demos: list[Demo],
    *,
    say: Callable[[str], object] = lambda _: None,
    show: Callable[[Demo], object] = lambda _: None,
    told: Callable[[str], object] = lambda _: None,
) -> None:
    """Run the demo, with a web page if `web` is set.

    The demo is appended to `demos` as soon as it starts, so it can be reported after an interrupt.
    """

    def on_frame(running: Demo) -> None:
        if not demos:
            demos.append(running)
        show(running)

    with _interruptible():
        if web is None:
            asyncio.run(Demo(seconds, endpoint=endpoint, say=say, show=on_frame).run())
        else:
            asyncio.run(play_with_page(seconds, endpoint, web, say=say, show=on_frame, told=told))


def _run_live(
    seconds: float,
    endpoint: str | None,
    web: Address | None,
    demos: list[Demo],
    told: Callable[[str], object],
) -> None:
    console = Console(highlight=False, emoji=False)
    with Live(console=console, screen=True, auto_refresh=False) as live:
        _run_demo(
            seconds,
            endpoint,
            web,
            demos,
            show=lambda running: live.update(render_live_view(running), refresh=True),
            told=told,
        )


@contextmanager
def _interruptible() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C.

    Otherwise the demo's child processes would be left running.
    """

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, HANG_UP)}
    for number, handler in before.items():
        if handler is not signal.SIG_IGN:  # as under nohup
            signal.signal(number, interrupt)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _report_checks(
    finished: Demo, output: Output, *, events: bool, interrupted: bool = False
) -> bool:
    """Report the checks; return whether all passed."""
    results = checks(finished.scene)
    passed = all(check.passed is not False for check in results)
    if output.json:
        output.document({**finished.document(), "interrupted": interrupted})
        return passed
    # Checks that an interrupted demo did not reach are not failures.
    visible = [check for check in results if check.passed or not interrupted]
    if output.rich:
        output.show(summary(visible))
        if events:
            output.show(seen_events(finished))
    else:
        for check in visible:
            output.line(f"{result_label(check):<11}  {check.text}")
        for name, entries in finished.entries().items() if events else ():
            missing = [event for event, count in entries.items() if not count]
            seen = f"{len(entries) - len(missing)} of {len(entries)} kinds"
            output.line(f"catalog {name}: {sum(entries.values())} events, {seen} seen")
            if missing:
                output.line(f"  not seen: {', '.join(missing)}")
    output.line(summarize_checks(results, interrupted=interrupted))
    return passed
