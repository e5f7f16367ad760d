# SPDX-License-Identifier: Apache-2.0
"""Show the demo live in a terminal, and its results as tables."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from rich.box import SIMPLE_HEAD
from rich.console import Console, ConsoleOptions, Group, RenderableType, RenderResult
from rich.layout import Layout
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from heliograph.apps._demo.checks import Check
from heliograph.apps._demo.demo import Demo
from heliograph.apps._demo.observations import VALUES, short_name
from heliograph.apps._demo.scene import Scene
from heliograph.apps.collect._terminal_text import Line, metric_row, trace_lines

_SPARKLINE_WIDTH: Final = 6
# The terminal size needed for side-by-side panels, and for a log panel below the traces.
_MIN_WIDE_COLUMNS: Final = 110
_MIN_TALL_ROWS: Final = 30
_BLOCKS: Final = "▁▂▃▄▅▆▇█"
_STATE_STYLES: Final = {"running": "green", "killed": "bold red", "returning": "yellow"}
_METRICS: Final = (
    "gateway.device.count",
    "gateway.device.takeovers",
    "gateway.alarms",
    "modboss.read.duration",
    "modbus.client.operation.duration",
    "modbus.client.retries",
    "partisan.connection.latency",
    "heliograph.process.memory.usage",
)
_RESULT_STYLES: Final = {"ok": "green", "FAILED": "bold red"}


def sparkline(values: Iterable[float], width: int) -> str:
    """Render the latest values as block characters, scaled between their minimum and maximum."""
    visible = list(values)[-width:]
    if not visible:
        return ""
    minimum = min(visible)
    step = (max(visible) - minimum) / (len(_BLOCKS) - 1)
    if not step:
        return _BLOCKS[0] * len(visible)
    return "".join(_BLOCKS[round((value - minimum) / step)] for value in visible)


class _LiveView:
    def __init__(self, demo: Demo) -> None:
        self._demo = demo

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        wide = options.max_width >= _MIN_WIDE_COLUMNS
        yield _layout(self._demo, wide=wide, height=options.height or console.height)


def render_live_view(demo: Demo) -> RenderableType:
    """Return the live view. A small terminal omits the metrics and, if it is short, the logs."""
    return _LiveView(demo)


def _layout(demo: Demo, *, wide: bool, height: int) -> Layout:
    scene = demo.scene
    page = (f"\n{demo.page}", "bold") if demo.page else ""
    head = Text.assemble(
        ("heliograph demo", "bold"),
        (f"  {demo.elapsed:5.1f} s of {demo.seconds:g}", "dim"),
        page,
        ("\n", ""),
        (demo.stage, "yellow"),
    )
    head_rows = 3 if demo.page else 2
    counts = scene.counts
    foot = Text(
        f"Received {counts['spans']} spans, {counts['metrics']} metric points, "
        f"{counts['logs']} log events    Ctrl-C to stop",
        style="dim",
    )
    layout = Layout()
    log_events = Panel(_lines(scene.lines, 30, last=True), title="Log events")
    if not wide:
        lower = [Layout(Panel(_traces(scene), title="Traces"))]
        if height >= _MIN_TALL_ROWS:
            lower.append(Layout(log_events))
        layout.split_column(
            Layout(head, size=head_rows),
            Layout(Panel(_members(scene), title="Cluster"), size=6),
            Layout(Panel(_devices(scene), title="Devices"), size=len(scene.devices) + 3),
            *lower,
            Layout(foot, size=1),
        )
        return layout
    layout.split_column(
        Layout(head, size=head_rows),
        Layout(name="upper", size=18),
        Layout(name="lower"),
        Layout(foot, size=1),
    )
    layout["upper"].split_row(Layout(name="left", size=74), Layout(name="right"))
    layout["left"].split_column(
        Layout(Panel(_members(scene), title="Cluster"), size=6),
        Layout(Panel(_devices(scene), title="Devices")),
    )
    layout["right"].split_column(
        Layout(Panel(_traces(scene), title="Traces")),
        Layout(Panel(_metrics(scene), title="Metrics"), size=len(_METRICS) + 2),
    )
    layout["lower"].update(log_events)
    return layout


def _members(scene: Scene) -> RenderableType:
    table = Table.grid(padding=(0, 2))
    for gateway in scene.gateways.values():
        table.add_row(
            Text(gateway.name, "bold"),
            Text(gateway.state, _STATE_STYLES.get(gateway.state, "dim")),
            Text(f"sees {gateway.living}" if gateway.living else ""),
            Text(", ".join(sorted(gateway.devices)), "cyan", no_wrap=True, overflow="ellipsis"),
        )
    return Group(table, _alarm_path(scene))


def _alarm_path(scene: Scene) -> RenderableType:
    """Render the propagation of the latest alarm."""
    broadcast = scene.broadcast
    if broadcast is None:
        return Text("no alarm yet", "dim")
    hops = ", ".join(f"{short_name(name)} {1000 * after:.1f} ms" for name, after in broadcast.hops)
    return Text.assemble(
        ("last alarm ", "dim"),
        (f"{broadcast.device} {broadcast.mapping}  ", "red"),
        f"{short_name(broadcast.root)} ─▸ {hops or '–'}",
        no_wrap=True,
        overflow="ellipsis",
    )


def _devices(scene: Scene) -> RenderableType:
    table = Table(box=None, padding=(0, 1, 0, 0), pad_edge=False, header_style="dim")
    for column in ("device", "by", *VALUES):
        table.add_column(column, no_wrap=True)
    alarms = {device for raised in scene.raised.values() for device, _ in raised}
    for device in scene.devices:
        holder_names = ", ".join(short_name(name) for name in scene.holders(device))
        row = [
            Text(device, "bold red" if device in alarms else "bold"),
            Text(holder_names or "–", "cyan" if holder_names else "bold red"),
        ]
        for mapping in VALUES:
            series = scene.series.get((device, mapping))
            if series is None or not series.values:
                row.append(Text())
            elif series.unit:
                value = f"{series.values[-1]:.3g} {series.unit}"
                row.append(
                    Text.assemble(
                        f"{value:8} ", (sparkline(series.values, _SPARKLINE_WIDTH), "green")
                    )
                )
            else:
                row.append(Text("on" if series.values[-1] else "off"))
        table.add_row(*row)
    return table


def _traces(scene: Scene) -> RenderableType:
    traces = list(scene.latest)[-2:]
    if scene.retry is not None:
        others = [trace for trace in traces if trace is not scene.retry]
        traces = [scene.retry, *others[-1:]]
    lines: list[Line] = []
    for trace in traces:
        lines += trace_lines(trace)
    return _lines(lines, 14)


def _metrics(scene: Scene) -> RenderableType:
    table = Table.grid(padding=(0, 2), expand=True)
    table.add_column(no_wrap=True, min_width=max(map(len, _METRICS)), style="cyan")
    table.add_column(no_wrap=True, ratio=1)
    for name in _METRICS:
        if name in scene.metrics:
            _, _, value, unit, _ = metric_row(*scene.metrics[name])
            table.add_row(name, Text(f"{value} {unit}"))
    return table


def _lines(lines: Iterable[Line], maximum: int, *, last: bool = False) -> RenderableType:
    visible = list(lines)
    visible = visible[: -maximum - 1 : -1] if last else visible[:maximum]
    return Group(*(Text.assemble(*line, no_wrap=True, overflow="ellipsis") for line in visible))


def result_label(check: Check) -> str:
    """Return the label for a check's result."""
    return {True: "ok", False: "FAILED", None: "not checked"}[check.passed]


def summary(results: Iterable[Check]) -> RenderableType:
    """List the checks."""
    table = Table(box=None, pad_edge=False, show_header=False)
    for check in results:
        label = result_label(check)
        table.add_row(Text(f"  {label}", _RESULT_STYLES.get(label, "dim")), Text(check.text))
    return table


def seen_events(demo: Demo) -> RenderableType:
    """Tabulate the event counts per catalog, and the events that were never emitted."""
    events = Table(box=SIMPLE_HEAD, pad_edge=False)
    for column in ("catalog", "events", "kinds seen", "not seen"):
        events.add_column(column, justify="right" if column == "events" else "left")
    for name, entries in demo.entries().items():
        missing = [event.removeprefix(f"{name}.") for event, count in entries.items() if not count]
        seen = len(entries) - len(missing)
        events.add_row(
            Text(name, "cyan"),
            str(sum(entries.values())),
            f"{seen} of {len(entries)}",
            Text(", ".join(missing), "dim"),
        )
    return events
