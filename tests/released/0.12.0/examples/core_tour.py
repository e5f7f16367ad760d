# SPDX-License-Identifier: Apache-2.0
"""A ten-second tour of the core's features in a small shop, with checks.

Run it with `python examples/core_tour.py`. It exits with 0 only if all checks pass. In a pipe, or
with --plain, it prints plain text.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import logging
import os
import queue
import random
import shutil
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import chdir, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

from rich.bar import Bar
from rich.box import SIMPLE_HEAD
from rich.console import Console, Group
from rich.live import Live
from rich.padding import Padding
from rich.rule import Rule
from rich.table import Table
from rich.text import Text

import heliograph
from heliograph import handlers
from heliograph.catalog import attach_from_config, load
from heliograph.poller import Poller
from heliograph.process import add_process_measurements
from shop import watch
from shop.counter import Order, Shop, TillJammedError

if TYPE_CHECKING:
    from heliograph.catalog import Attachment
    from heliograph.stream import Stream

SHOP_DIR = Path(__file__).parent / "shop"
CUSTOMERS = ("Ada", "Grace", "Edsger", "Barbara", "Alan", "Frances")
TILL_COUNT = 3
PACKER_COUNT = 2
RUSH_SECONDS = 7.0
FRAMES_PER_SECOND = 8


class EventCounter:
    """Counts every event, and records the durations of spans."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.durations: dict[str, list[int]] = defaultdict(list)
        self._lock = threading.Lock()

    def __call__(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
    ) -> None:
        with self._lock:
            self.counts[event] += 1
            if "duration" in measurements:
                self.durations[event].append(measurements["duration"])


class LogLines(logging.Handler):
    """Prints heliograph's log records on one line each, because the failures are intentional."""

    def __init__(self, show: Callable[[str], None]) -> None:
        super().__init__()
        self._show = show

    def emit(self, record: logging.LogRecord) -> None:
        failure = record.exc_info[1] if record.exc_info else None
        cause = f" ({type(failure).__name__}: {failure})" if failure else ""
        self._show(f"{record.levelname} {record.getMessage()}{cause}")


class Tour:
    """The tour's scenes and their checks."""

    def __init__(self, console: Console) -> None:
        self.console = console
        self.rng = random.Random(17)
        self.shop = Shop(self.rng)
        self.counter = EventCounter()
        self.catalog = load("shop.yaml", "heliograph")
        self.checks: list[tuple[bool, str, str]] = []
        self.orders = 0
        self._order_lock = threading.Lock()
        self.polled: dict[str, Mapping[str, Any]] = {}

    # -- Scenes -----------------------------------------------------------------------------------

    def play(self) -> bool:
        """Play all scenes; return whether all checks passed."""
        self.console.print(Rule("[bold]heliograph[/]: a library emits events", align="left"))
        with heliograph.observe(self.counter), self._logging():
            self.show_catalog()
            self.attach_console()
            with attach_from_config("handlers.yaml", catalog=self.catalog) as attached:
                self.show_handlers(attached)
                self.show_orders()
                self.rush()
                self.show_handler_results()
            self.emit_invalid_events()
        self.summarize()
        return self.report_checks()

    def show_catalog(self) -> None:
        """Scene 1: the events that the catalog declares."""
        self._scene("The catalog", "shop.yaml describes the events")
        (shop, _) = self.catalog.documents
        alerts = sum(metric.alert is not None for metric in shop.metrics.values())
        self._print(
            f"{shop.name} {shop.version}: {len(self.catalog.select('shop.**'))} events, "
            f"{len(shop.spans)} spans among them, {len(shop.metrics)} metrics, {alerts} alert"
        )
        old, new = next(iter(self.catalog.aliases.items()))
        self._print(f"an old name selects the new event: {old} -> {self.catalog.select(old)[0]}")
        self._check(
            self.catalog.select(old) == (new,), "catalog", "an old name selects the current event"
        )

    def attach_console(self) -> None:
        """Print events until the load test starts."""
        lines = handlers.Console(sys.stdout, catalog=self.catalog, width=30)
        self.catalog.attach("console", ["shop.*.*", "telemetry.**"], lines)

    def show_handlers(self, attached: Attachment) -> None:
        """Scene 2: handlers attached from a file."""
        self._scene("The handlers", "handlers.yaml attaches them, independently of the shop")
        table = Table(box=SIMPLE_HEAD, pad_edge=False)
        for column in ("id", "events", "handler", "on failure"):
            table.add_column(column, style="cyan" if column == "id" else None)
        by_id = {info.handler_id: info for info in heliograph.list_handlers()}
        for handler_id in attached.handler_ids:
            info = by_id[handler_id]
            where = f"{info.handler.__module__}:{getattr(info.handler, '__name__', '?')}"
            table.add_row(handler_id, str(len(info.events)), where, info.on_failure)
        self.console.print(table)
        self._check(len(attached.handler_ids) == 4, "handlers", "four attached from a file")

    def show_orders(self) -> None:
        """Scene 3: four orders, event by event."""
        self._scene("Four orders", "each line is an event; spans are indented")
        before = self.counter.counts.copy()
        self.serve(Order("A-1", "Ada", 2))
        self.serve(Order("A-2", "Grace", 0))
        self.serve(Order("A-3", "Edsger", 1, "invoice", "declined"))
        self.serve(Order("A-4", "Barbara", 1, "card", "jammed"))
        heliograph.detach("console")
        seen = self.counter.counts - before
        self._check(
            {"shop.checkout.stop", "shop.checkout.exception", "shop.payment.exception"}
            <= seen.keys(),
            "spans",
            "nested, ended by stop and by exception",
        )
        is_attached = any(info.handler_id == "stock" for info in heliograph.list_handlers())
        self._check(
            is_attached
            and seen["telemetry.handler.failure"] == 2
            and seen["shop.order.placed"] == 1,
            "failures",
            "the failing handler 'stock' stayed attached, and the order succeeded",
        )

    def rush(self) -> None:
        """Scene 4: several threads, a stream, a poller, and a mail server that recovers."""
        self._scene(
            "Rush hour",
            f"{TILL_COUNT} tills and {PACKER_COUNT} packer threads; a task reads a stream; "
            "a poller samples the process",
        )
        poller = Poller(period=0.5)
        poller.add("shop.queue.depth", lambda: {"waiting": self.shop.queue.qsize()})
        polling = self.catalog.attach(
            "polled", ["shop.queue.depth", "heliograph.process.*"], self._record_measurement
        )
        before = self._count_order_events()
        closing = threading.Event()
        closed = threading.Event()
        tills = [threading.Thread(target=self._till, args=(closing,)) for _ in range(TILL_COUNT)]
        packers = [
            threading.Thread(target=self._packer, args=(closed,)) for _ in range(PACKER_COUNT)
        ]

        async def main() -> tuple[int, int]:
            add_process_measurements(poller)
            reader = self.catalog.stream("shop.order.*", capacity=8, name="ticker")
            reading = asyncio.create_task(self._read(reader))
            async with poller:
                for thread in (*tills, *packers):
                    thread.start()
                await self._watch()
                for stop, threads in ((closing, tills), (closed, packers)):
                    stop.set()
                    for thread in threads:
                        await asyncio.to_thread(thread.join)
            reader.close()
            return await reading, reader.dropped

        read, dropped = asyncio.run(main())
        heliograph.detach("polled")
        counts = self.counter.counts
        self._print(
            f"{self.orders} orders from {TILL_COUNT} threads, {counts.total()} events in all"
        )
        self._check(
            counts["shop.checkout.start"]
            == counts["shop.checkout.stop"] + counts["shop.checkout.exception"]
            and counts["shop.order.packed"] == counts["shop.order.placed"],
            "threads",
            "every checkout that started has ended, and every order was packed",
        )
        self._print(
            f"the stream's slow reader got {read} events; {dropped} were dropped and counted"
        )
        self._check(
            read + dropped == self._count_order_events() - before and dropped > 0,
            "stream",
            "bounded; each event was read or counted as dropped",
        )
        self.console.print(self._polled_table())
        self._check(
            set(self.polled) == set(polling) and len(polling) == 6,
            "poller",
            "queue depth, memory, files, threads, collector, loop lag",
        )

    def show_handler_results(self) -> None:
        """Scene 5: the state of the mail handler, and the contents of the journal."""
        self._scene("Afterward", "what the handlers did")
        (mail,) = [info for info in heliograph.list_handlers() if info.handler_id == "mail"]
        self._print(
            f"mail: failed {mail.failures} times, paused for 1 s and 2 s, is {mail.state} again; "
            f"{len(watch.mails)} mails were sent"
        )
        self._check(
            mail.failures == 2 and mail.state == "attached" and len(watch.mails) > 0,
            "quarantine",
            "quarantined with exponential backoff, retried, recovered",
        )
        journal = Path("journal.jsonl").read_text(encoding="utf-8")
        written = journal.count("\n")
        self._print(f"journal: {written} lines of JSON, such as")
        self.console.print(
            f"  {journal.splitlines()[0]}", style="dim", markup=False, soft_wrap=True
        )
        names = self.catalog.select("shop.order.*", "shop.*.exception")
        self._check(
            written == sum(self.counter.counts[name] for name in names)
            and not any(name in journal for name in CUSTOMERS),
            "journal",
            "complete, and the customers' names are redacted because they are sensitive",
        )
        self._print(f"slow-checkouts: {len(watch.slow)} recorded, the latest is {watch.slow[-1]}")
        self._check(len(watch.slow) > 0, "configuration", "the limit in handlers.yaml was applied")

    def emit_invalid_events(self) -> None:
        """Scene 6: an event that violates the catalog."""
        self._scene("An invalid event", "the catalog validates events")
        before = self.counter.counts["heliograph.catalog.violation"]
        with self.catalog.enforce("report"):
            heliograph.execute("shop.order.placed", {"count": "one"}, {"ordr_id": "A-9"})
            heliograph.execute("shop.order.eaten", {})
        violations = self.counter.counts["heliograph.catalog.violation"] - before
        self._check(violations == 2, "conformance", "an invalid and an unknown event were reported")

    # -- Summary ----------------------------------------------------------------------------------

    def summarize(self) -> None:
        """Print every entry of the catalogs with its events."""
        self._scene("What happened", "every catalogued entry of the shop, and the toolkit's own")
        table = Table(box=SIMPLE_HEAD, pad_edge=False)
        table.add_column("entry", style="cyan", no_wrap=True)
        numbers = ["events", "start", "stop", "exception", "median", "max"]
        description_width = self.console.width - 91  # the numeric columns take the rest
        for column in numbers if description_width > 0 else numbers[:-1]:
            table.add_column(column, justify="right", no_wrap=True)
        if description_width > 0:
            table.add_column("description", style="dim", no_wrap=True, max_width=description_width)
        columns = len(table.columns)

        def add(*cells: str, style: str = "") -> None:
            table.add_row(*cells[:columns], style=style)

        counts = self.counter.counts
        for name in sorted(self.catalog.spans):
            span = self.catalog.spans[name]
            stage_counts = [counts[f"{name}.{stage}"] for stage in ("start", "stop", "exception")]
            durations = (
                self.counter.durations[f"{name}.stop"] + self.counter.durations[f"{name}.exception"]
            )
            times = (
                [_milliseconds(median(durations)), _milliseconds(max(durations))]
                if durations
                else ["", ""]
            )
            add(name, str(sum(stage_counts)), *map(_count, stage_counts), *times, span.brief)
        for name in self.catalog.select("**"):
            spec = self.catalog.events[name]
            if spec.span is None and (spec.catalog == "shop" or counts[name]):
                add(
                    name,
                    str(counts[name]),
                    *[""] * 5,
                    spec.brief,
                    style="" if counts[name] else "dim",
                )
        for name in sorted(counts.keys() - self.catalog.events.keys()):
            add(name, str(counts[name]), *[""] * 5, "not in any catalog", style="yellow")
        self.console.print(table)

    def report_checks(self) -> bool:
        """Print the checks and their results."""
        table = Table(box=None, pad_edge=False, show_header=False)
        for passed, topic, text in self.checks:
            mark = "[green]ok[/]" if passed else "[bold red]FAILED[/]"
            table.add_row(f"  {mark}", topic, text)
        failed = sum(not passed for passed, _, _ in self.checks)
        summary = (
            f"[bold red]{failed} of {len(self.checks)} checks failed"
            if failed
            else f"[bold green]All {len(self.checks)} checks passed"
        )
        self.console.print(Group(table, "", summary))
        return not failed

    # -- Helpers ----------------------------------------------------------------------------------

    def serve(self, order: Order) -> None:
        """Take an order and pack it."""
        with suppress(TillJammedError):
            if self.shop.check_out(order):
                self.shop.pack(self.shop.queue.get())

    def _till(self, closing: threading.Event) -> None:
        while not closing.is_set():
            with suppress(TillJammedError):
                self.shop.check_out(self._next_order())
            closing.wait(self.rng.uniform(0.005, 0.025))

    def _next_order(self) -> Order:
        rng = self.rng
        with self._order_lock:
            self.orders += 1
            return Order(
                f"B-{self.orders}",
                rng.choice(CUSTOMERS),
                rng.choice((0, 1, 1, 2, 3)),
                rng.choice(("card", "invoice")),
                rng.choices(("", "declined", "jammed"), (94, 4, 2))[0],
            )

    def _packer(self, closed: threading.Event) -> None:
        while not (closed.is_set() and self.shop.queue.empty()):
            with suppress(queue.Empty):
                self.shop.pack(self.shop.queue.get(timeout=0.05))

    async def _read(self, reader: Stream) -> int:
        read = 0
        async for _ in reader:
            read += 1
            await asyncio.sleep(0.02)  # deliberately slower than the shop
        return read

    def _count_order_events(self) -> int:
        return sum(self.counter.counts[name] for name in self.catalog.select("shop.order.*"))

    def _record_measurement(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], _: Any
    ) -> None:
        self.polled[event] = {**metadata, **measurements}

    async def _watch(self) -> None:
        """Show the progress as a live table on a terminal, or else as one line per second."""
        deadline = time.monotonic() + RUSH_SECONDS
        if not self.console.is_terminal:
            while (left := deadline - time.monotonic()) > 0:
                await asyncio.sleep(min(left, 1.0))
                self._print(self._status_line())
            return
        with Live(console=self.console, auto_refresh=False) as live:
            before = self.counter.counts.copy()
            started = time.monotonic()
            while time.monotonic() < deadline:
                await asyncio.sleep(1 / FRAMES_PER_SECOND)
                rates = self._rates(before, time.monotonic() - started)
                live.update(Group(rates, Text(f"  {self._status_line()}")), refresh=True)

    def _rates(self, before: Counter[str], seconds: float) -> Table:
        table = Table(box=SIMPLE_HEAD, pad_edge=False)
        table.add_column("event", style="cyan", min_width=26)
        table.add_column("count", justify="right", min_width=6)
        table.add_column("per second", justify="right", min_width=8)
        table.add_column("", min_width=40)
        for name in self.catalog.select("shop.*.*"):
            since = self.counter.counts[name] - before[name]
            if since:
                bar = Bar(160, 0, since / seconds, width=40, color="green")
                table.add_row(name, str(since), f"{since / seconds:.0f}", bar)
        return table

    def _status_line(self) -> str:
        counts = self.counter.counts
        states = [info.state for info in heliograph.list_handlers() if info.handler_id == "mail"]
        return (
            f"{counts['shop.order.placed']:>4} placed  {counts['shop.order.refused']:>3} refused  "
            f"{counts['shop.order.packed']:>4} packed  {self.shop.queue.qsize():>3} waiting  "
            f"mail handler: {states[0]}"
        )

    def _polled_table(self) -> Table:
        table = Table(box=SIMPLE_HEAD, pad_edge=False)
        table.add_column("polled every half second", style="cyan")
        table.add_column("last seen")
        for event, values in sorted(self.polled.items()):
            shown = [f"{key} {_quantity(key, value)}" for key, value in values.items()]
            table.add_row(event, "  ".join(shown))
        return table

    @contextmanager
    def _logging(self) -> Iterator[None]:
        logger = logging.getLogger("heliograph")
        handler = LogLines(lambda line: self._print(f"log: {line}", style="yellow"))
        logger.addHandler(handler)
        logger.propagate = False
        try:
            yield
        finally:
            logger.removeHandler(handler)
            logger.propagate = True

    def _scene(self, title: str, subtitle: str) -> None:
        self.console.print(f"\n[bold]{title}[/]  [dim]{subtitle}[/]")

    def _print(self, text: str, style: str = "") -> None:
        if self.console.is_terminal:
            self.console.print(Padding(Text(text, style), (0, 0, 0, 2)))
        else:
            self.console.print(f"  {text}", markup=False, soft_wrap=True)

    def _check(self, passed: bool, topic: str, text: str) -> None:
        self.checks.append((passed, topic, text))


def _count(number: int) -> str:
    return str(number) if number else "-"


def _milliseconds(nanoseconds: float) -> str:
    return f"{nanoseconds / 1e6:.1f} ms"


def _quantity(key: str, value: Any) -> str:
    if key == "rss":
        return f"{value / 2**20:.1f} MiB"
    return _milliseconds(value) if key == "latency" else str(value)


def main() -> int:
    """Run the tour, and return 0 if all checks passed."""
    parser = argparse.ArgumentParser(description="Ten seconds in a small shop.")
    parser.add_argument("--plain", action="store_true", help="print plain text without colors")
    plain = parser.parse_args().plain
    if isinstance(sys.stdout, io.TextIOWrapper):
        # Print a question mark for characters that the terminal can't encode.
        sys.stdout.reconfigure(errors="replace")
    if plain:
        os.environ["NO_COLOR"] = "1"
    console = Console(
        force_terminal=False if plain else None, highlight=False, emoji=False, soft_wrap=False
    )
    if not console.is_terminal:
        console.width = max(console.width, 120)
    with tempfile.TemporaryDirectory() as directory:
        for file in SHOP_DIR.glob("*.yaml"):
            shutil.copy(file, directory)
        with chdir(directory):
            return 0 if Tour(console).play() else 1


if __name__ == "__main__":
    sys.exit(main())
