# SPDX-License-Identifier: Apache-2.0
"""SVG charts of simulation results: line charts over the first column, and histograms."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final
from xml.sax.saxutils import escape

if TYPE_CHECKING:
    from collections.abc import Sequence

    from heliograph.partisan.simulator.experiments import Result

_WIDTH, _HEIGHT, _MARGIN = 640, 360, 56
# Easy to tell apart, even in print.
_COLORS: Final = ("#2563eb", "#dc2626", "#059669", "#7c3aed")
_TICK_COUNT: Final = 5
_FONT: Final = 'font-family="sans-serif" font-size="12"'
_BAR_PX: Final = 24


@dataclass(frozen=True, slots=True)
class _Plot:
    """A chart's title, axis labels and the columns to plot."""

    title: str
    x: str
    y: str
    lines: tuple[str, ...]


_FAILED: Final = "percent of nodes failed"
_PLOTS: Final = {
    "broadcast": {
        "": _Plot(
            "Redundancy of each broadcast", "broadcast", "redundant copies per node", ("rmr",)
        ),
        "hops": _Plot("Last delivery hop", "broadcast", "hops", ("last_hop",)),
    },
    "degree": {
        "": _Plot("Nodes with a full active view", "seed", "fraction of nodes", ("full",)),
    },
    "failures": {
        "": _Plot(
            "Reliability after simultaneous failures",
            _FAILED,
            "fraction of live nodes reached",
            ("first", "first_ten", "later", "after_cycles"),
        ),
        "redundancy": _Plot(
            "Redundancy after failures", _FAILED, "redundant copies per node", ("rmr",)
        ),
        "hops": _Plot("Last delivery hop", _FAILED, "hops", ("last_hop",)),
        "control": _Plot(
            "Plumtree control traffic",
            _FAILED,
            "bytes per broadcast",
            ("control_bytes",),
        ),
    },
    "healing": {
        "": _Plot("Healing", _FAILED, "membership cycles", ("cycles",)),
    },
    "links": {
        "": _Plot(
            "Length of links", "membership cycle", "mean length (unit square)", ("link_length",)
        ),
        "clustering": _Plot(
            "Clustering", "membership cycle", "clustering coefficient", ("clustering",)
        ),
    },
}


def svg(result: Result) -> str:
    """Render the primary chart of a result."""
    return next(iter(charts(result).values()))


def charts(result: Result) -> dict[str, str]:
    """Render all charts of a result, by name. The primary chart's name is empty."""
    if result.scenario.kind == "graph":
        return {"": _plot_distribution(result)}
    svgs = {}
    for name, plot in _PLOTS[result.scenario.kind].items():
        lines = []
        for line in plot.lines:
            at = result.columns.index(line)
            lines.append(
                [(float(row[0]), float(row[at])) for row in result.rows if row[at] is not None]
            )
        svgs[name] = _draw(plot, lines, bars=False)
    return svgs


def _plot_distribution(result: Result) -> str:
    bars = [
        (float(name.rpartition("_")[2]), float(count))
        for name, count in result.rows
        if name.startswith("in_degree_")
    ]
    plot = _Plot("In-degree of the active views", "in-degree", "nodes", ("nodes",))
    return _draw(plot, [bars], bars=True)


def _draw(plot: _Plot, lines: Sequence[Sequence[tuple[float, float]]], *, bars: bool) -> str:
    points = [point for line in lines for point in line] or [(0.0, 0.0)]
    xs, ys = [x for x, _ in points], [y for _, y in points]
    left, right = min(xs) - bars, max(xs) + bars
    top = 1.0 if max(ys) <= 1 else max(ys)
    plot_width, plot_height = _WIDTH - 2 * _MARGIN, _HEIGHT - 2 * _MARGIN

    def at(x: float, y: float) -> tuple[float, float]:
        x_fraction = (x - left) / (right - left) if right > left else 0.5
        return round(_MARGIN + plot_width * x_fraction, 1), round(
            _HEIGHT - _MARGIN - plot_height * y / top, 1
        )

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {_HEIGHT}" {_FONT}>',
        f"<title>{escape(plot.title)}</title>",
        f'<rect width="{_WIDTH}" height="{_HEIGHT}" fill="#fff"/>',
        _render_label(_WIDTH / 2, 24, plot.title, size=15),
        _render_label(_WIDTH / 2, _HEIGHT - 12, plot.x),
        _render_label(16, _HEIGHT / 2, plot.y, rotated=True),
    ]
    for tick in range(_TICK_COUNT + 1):
        x, y = left + (right - left) * tick / _TICK_COUNT, top * tick / _TICK_COUNT
        (x_px, bottom), (_, up) = at(x, 0), at(left, y)
        parts += [
            f'<path d="M{_MARGIN} {up}h{plot_width}" stroke="#ddd"/>',
            _render_label(x_px, bottom + 18, f"{x:g}"),
            _render_label(_MARGIN - 8, up + 4, _format_si(y), anchor="end"),
        ]
    for number, (name, line) in enumerate(zip(plot.lines, lines, strict=True)):
        color = _COLORS[number % len(_COLORS)]
        if bars:
            for x, y in line:
                x_px, up = at(x, y)
                height = round(_HEIGHT - _MARGIN - up, 1)
                parts.append(
                    f'<rect x="{x_px - _BAR_PX / 2}" y="{up}" width="{_BAR_PX}" height="{height}"'
                    f' fill="{color}"/>'
                )
            continue
        path = " ".join(
            f"{'L' if index else 'M'}{x} {y}" for index, (x, y) in _enumerate_points(line, at)
        )
        parts.append(f'<path d="{path}" fill="none" stroke="{color}" stroke-width="2"/>')
        row = _MARGIN + 16 * number + plot_height / 2
        parts.append(_render_label(_MARGIN + 12, row, name, anchor="start", color=color))
    return "\n".join([*parts, "</svg>", ""])


def _format_si(value: float) -> str:
    for size, sign in ((1_000_000, " M"), (1_000, " k")):
        if value >= size:
            return f"{value / size:.3g}{sign}"
    return f"{value:.3g}"


def _enumerate_points(line: Sequence[tuple[float, float]], at: Any) -> Any:
    return enumerate([at(x, y) for x, y in line])


def _render_label(
    x: float,
    y: float,
    text: str,
    *,
    size: int = 12,
    anchor: str = "middle",
    color: str = "#333",
    rotated: bool = False,
) -> str:
    rotation = f' transform="rotate(-90 {x} {y})"' if rotated else ""
    return (
        f'<text x="{x}" y="{y}" font-size="{size}" text-anchor="{anchor}" fill="{color}"{rotation}>'
        f"{escape(text)}</text>"
    )
