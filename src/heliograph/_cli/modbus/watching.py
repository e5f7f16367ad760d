# SPDX-License-Identifier: Apache-2.0
"""`heliograph modbus watch`: poll a device and show changes."""

from __future__ import annotations

import asyncio
import json
import math
from collections import deque
from typing import Any, Final

import click
lazy from rich.box import SIMPLE_HEAD
lazy from rich.console import Console, Group
lazy from rich.live import Live
lazy from rich.table import Table
lazy from rich.text import Text

import heliograph
from heliograph._cli.modbus.target import SECONDS, Target, target_options
from heliograph._cli.modbus.values import format_time_of_day, format_value
from heliograph._cli.output import JSON_VERSION, Output, json_option, plural
from heliograph._cli.seconds import Seconds
from heliograph.apps._process_signals import shutdown_event
lazy from heliograph._plain import plain
lazy from heliograph.modboss import PollGroup, Polling, Update

# As many readings as fit next to a name and a value.
_SPARKLINE_LENGTH: Final = 32
_BARS: Final = "▁▂▃▄▅▆▇█"
_GAP: Final = "·"

_EPILOG: Final = """\b
Examples:
  heliograph modbus watch 127.0.0.1:1502 -s heliograph.modboss.sample:Boiler --every 0.5
  heliograph modbus watch 127.0.0.1:1502 input:0 --updates 3 --json
"""


@click.command(epilog=_EPILOG)
@click.argument("url")
@click.argument("names", metavar="[NAME|ADDRESS]...", nargs=-1)
@target_options
@click.option(
    "--every",
    metavar="SECONDS",
    type=Seconds(0.01, inclusive=True),
    default=1.0,
    show_default=True,
    help="Polling interval.",
)
@click.option("--updates", type=click.IntRange(1), help="Exit after this many readings.")
@click.option("--duration", metavar="SECONDS", type=SECONDS, help="Exit after this time.")
@json_option
@click.pass_context
def watch(
    ctx: click.Context,
    /,
    url: str,
    names: tuple[str, ...],
    every: float,
    updates: int | None,
    duration: float | None,
    output: Output,
    **options: Any,
) -> None:
    """Poll a device and show changes until Ctrl-C.

    On a terminal, it shows a table with sparklines; in a pipe, one line per change. Values that
    the device rejects are omitted, and failed reads are retried. If --updates or --duration is
    reached without a successful reading, the command fails with the last error.
    """
    target = Target.of(ctx, url, names, **options)
    asyncio.run(_WatchSession(output, target, every, updates).run(duration))


class _WatchSession:
    def __init__(self, output: Output, target: Target, every: float, updates: int | None) -> None:
        self._output = output
        self._target = target
        self._every = every
        self._max_readings = updates
        self._failure: Exception | None = None
        self._missing: frozenset[str] = frozenset()
        self._seen: set[str] = set()
        self._counts = {"updates": 0, "changes": 0, "failures": 0, "readings": 0}

    async def run(self, duration: float | None) -> None:
        device = self._target.device(on_refusal="split")
        polling = Polling(max_backoff=0)
        names = self._target.names or "all"
        # No retries within a cycle: the next cycle is the retry, and every failure stays visible.
        group = polling.add(device, names, every=self._every, group="watch")
        view = _View(group) if self._output.rich else None
        finished = asyncio.Event()

        def count(_event: str, _measurements: Any, metadata: Any, _config: Any) -> None:
            # Count cycles rather than updates, because a device that is unreachable or whose
            # values don't change produces no updates.
            self._counts["readings"] += 1
            if isinstance(metadata["outcome"], heliograph.Error):
                self._counts["failures"] += 1
            if self._counts["readings"] == self._max_readings:
                polling.remove(group)
                finished.set()

        heliograph.attach("heliograph modbus watch", "modboss.poll.cycle", count)
        try:
            with shutdown_event() as interrupted:
                async with device:
                    async with polling:
                        self._announce(group)
                        watching = asyncio.create_task(self._follow(polling, view))
                        # This task only stops early if it fails, as when its pipe is closed.
                        watching.add_done_callback(lambda _: finished.set())
                        drawing = asyncio.create_task(view.draw(self._every)) if view else None
                        await _wait_for_any(interrupted, finished, seconds=duration)
                    await watching  # print the remaining updates
                    if drawing is not None:
                        drawing.cancel()
                        await asyncio.wait([drawing])
        finally:
            heliograph.detach("heliograph modbus watch")
        self._print_summary()
        if not interrupted.is_set() and self._counts["failures"] == self._counts["readings"]:
            raise group.failure or TimeoutError("no reading succeeded")

    async def _follow(self, polling: Any, view: _View | None) -> None:
        async for update in polling.updates():
            self._handle_update(update, quiet=view is not None)

    def _handle_update(self, update: Update, *, quiet: bool) -> None:
        self._counts["updates"] += 1
        self._counts["changes"] += len(update.changed)
        previous_failure = self._failure
        self._failure = update.failure
        if self._output.json:
            self._document(update)
            return
        if quiet:
            return
        time_of_day = format_time_of_day(update.at)
        if update.failure is not None:
            self._output.line(f"{time_of_day}\t\t{type(update.failure).__name__}: {update.failure}")
            return
        if previous_failure is not None:
            self._output.line(f"{time_of_day}\t\tresponding again")
        for name, reason in update.missing.items():
            if name not in self._missing:
                self._output.line(f"{time_of_day}\t{name}\tmissing: {reason}")
        self._missing = frozenset(update.missing)
        for name, value in update.changed.items():
            if value is None and update.group.follows and name not in self._seen:
                continue  # the device does not implement it
            self._seen.add(name)
            mapping = update.device.schema.mappings[name]
            unit = f" {mapping.unit}" if mapping.unit else ""
            self._output.line(f"{time_of_day}\t{name}\t{format_value(value, mapping)}{unit}")

    def _document(self, update: Update) -> None:
        failure = update.failure
        self._print_object(
            "update",
            {
                "time": update.at,
                "changed": plain(update.changed),
                "failure": None
                if failure is None
                else {"type": type(failure).__name__, "message": str(failure)},
                "missing": {name: str(reason) for name, reason in update.missing.items()},
            },
        )

    def _announce(self, group: PollGroup) -> None:
        about = self._target.about
        if self._output.json:
            self._print_object("watching", {"device": about, "names": list(group.names)})
        else:
            subject = "all values" if group.follows else plural(len(group.names), "value")
            self._output.note(
                f"Watching {subject} of unit {about['unit']} at "
                f"{about['url']} every {self._every:g} s; press Ctrl-C to stop."
            )

    def _print_summary(self) -> None:
        if self._output.json:
            self._print_object("summary", self._counts)
        else:
            counts = self._counts
            self._output.note(
                f"{plural(counts['readings'], 'reading')}, {plural(counts['changes'], 'change')}, "
                f"{plural(counts['failures'], 'failure')}."
            )

    def _print_object(self, kind: str, data: dict[str, Any]) -> None:
        payload = {"version": JSON_VERSION, "command": "modbus watch", "kind": kind, **data}
        self._output.line(json.dumps(payload, ensure_ascii=False))


async def _wait_for_any(*events: asyncio.Event, seconds: float | None) -> None:
    """Wait until any of the events is set or the timeout expires."""
    tasks = [asyncio.create_task(event.wait()) for event in events]
    await asyncio.wait(tasks, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()


class _View:
    """The live table shown on a terminal."""

    def __init__(self, group: PollGroup) -> None:
        self._group = group
        self._samples: dict[str, deque[Any]] = {
            name: deque(maxlen=_SPARKLINE_LENGTH) for name in group.names
        }

    async def draw(self, every: float) -> None:
        console = Console(highlight=False, emoji=False, markup=False)
        with Live(console=console, auto_refresh=False, transient=False) as live:
            try:
                while True:
                    self.sample()
                    live.update(self.table(), refresh=True)
                    await asyncio.sleep(every)
            finally:  # leave the last reading on the screen
                live.update(self.table(), refresh=True)

    def sample(self) -> None:
        group = self._group
        if group.follows:  # a SunSpec device's values are only known once it has been read
            self._samples = {
                name: self._samples.get(name) or deque(maxlen=_SPARKLINE_LENGTH)
                for name in group.names
                if group.values.get(name) is not None or name in group.missing
            }
        for name, samples in self._samples.items():
            samples.append(None if group.failure is not None else group.values.get(name))

    def table(self) -> Group:
        group = self._group
        mappings = group.device.schema.mappings
        table = Table(box=SIMPLE_HEAD, pad_edge=False)
        for column in ("name", "value", "unit", "last readings"):
            table.add_column(column, no_wrap=True)
        for name, samples in self._samples.items():
            mapping = mappings.get(name)  # a SunSpec device may lack a requested name
            if name in group.missing:
                value = Text("missing", style="yellow")
            else:
                has_value = name in group.values
                value = Text(
                    format_value(group.values[name], mapping) if has_value else "", style="bold"
                )
            table.add_row(
                Text(name, style="cyan"),
                value,
                (mapping and mapping.unit) or "",
                Text(sparkline(samples), style="green"),
            )
        status = Text(no_wrap=True, overflow="ellipsis")
        if group.failure is not None:
            status.append(f" {type(group.failure).__name__}: {group.failure}", "red")
        elif group.at:
            status.append(f" {format_time_of_day(group.at)}, {group.missed} missed", "dim")
            for reason in group.missing.values():
                status.append(f"\n {reason}", "yellow")
        return Group(table, status)


def sparkline(samples: Any) -> str:
    """Draw samples as bars scaled to their range, with a gap for each non-numeric sample."""
    numbers = [
        float(sample) if isinstance(sample, int | float) and math.isfinite(sample) else None
        for sample in samples
    ]
    finite = [sample for sample in numbers if sample is not None]
    if not finite:
        return _GAP * len(numbers)
    lowest = min(finite)
    span = max(finite) - lowest
    return "".join(
        _GAP
        if sample is None
        else _BARS[round((sample - lowest) / span * (len(_BARS) - 1)) if span else 0]
        for sample in numbers
    )
