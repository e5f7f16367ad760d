# SPDX-License-Identifier: Apache-2.0
"""SVG charts of simulation results: line charts over the first column, and histograms."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final
from xml.sax.saxutils import escape

lazy from heliograph.partisan.simulator._experiments import Result

type _Point = tuple[float, float]

_WIDTH: Final = 640
_HEIGHT: Final = 360
_MARGIN: Final = 56
_PLOT_WIDTH: Final = _WIDTH - 2 * _MARGIN
_PLOT_HEIGHT: Final = _HEIGHT - 2 * _MARGIN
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


@dataclass(frozen=True, slots=True)
class _Axes:
    """The ranges of a chart's axes. The y-axis starts at 0."""

    x_min: float
    x_max: float
    y_max: float

    @classmethod
    def fit(cls, points: Sequence[_Point], x_padding: float) -> _Axes:
        """Return axes that cover the points, and at least the range from 0 to 1 vertically."""
        xs = [x for x, _ in points] or [0.0]
        y_max = max([1.0, *(y for _, y in points)])
        return cls(min(xs) - x_padding, max(xs) + x_padding, y_max)

    def to_pixels(self, x: float, y: float) -> _Point:
        """Convert data coordinates to SVG coordinates."""
        x_span = self.x_max - self.x_min
        x_fraction = (x - self.x_min) / x_span if x_span else 0.5
        x_px = _MARGIN + _PLOT_WIDTH * x_fraction
        y_px = _HEIGHT - _MARGIN - _PLOT_HEIGHT * y / self.y_max
        return round(x_px, 1), round(y_px, 1)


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
    return {
        name: _draw(plot, [_points_of(result, column) for column in plot.lines], bars=False)
        for name, plot in _PLOTS[result.scenario.kind].items()
    }


def _points_of(result: Result, column: str) -> list[_Point]:
    """Return a column's values over the first column, from left to right."""
    index = result.columns.index(column)
    return sorted(
        (float(row[0]), float(row[index])) for row in result.rows if row[index] is not None
    )


def _plot_distribution(result: Result) -> str:
    bars = [
        (float(name.rpartition("_")[2]), float(count))
        for name, count in result.rows
        if name.startswith("in_degree_")
    ]
    plot = _Plot("In-degree of the active views", "in-degree", "nodes", ("nodes",))
    return _draw(plot, [bars], bars=True)


def _draw(plot: _Plot, lines: Sequence[Sequence[_Point]], *, bars: bool) -> str:
    axes = _Axes.fit([point for line in lines for point in line], x_padding=1 if bars else 0)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {_HEIGHT}" {_FONT}>',
        f"<title>{escape(plot.title)}</title>",
        f'<rect width="{_WIDTH}" height="{_HEIGHT}" fill="#fff"/>',
        _render_label(_WIDTH / 2, 24, plot.title, size=15),
        _render_label(_WIDTH / 2, _HEIGHT - 12, plot.x),
        _render_label(16, _HEIGHT / 2, plot.y, rotated=True),
        *_render_grid(axes),
    ]
    for index, (name, line) in enumerate(zip(plot.lines, lines, strict=True)):
        color = _COLORS[index % len(_COLORS)]
        pixels = [axes.to_pixels(x, y) for x, y in line]
        if bars:
            parts += [_render_bar(x, y, color) for x, y in pixels]
        else:
            legend_y = _MARGIN + 16 * index + _PLOT_HEIGHT / 2
            parts.append(_render_line(pixels, color))
            parts.append(_render_label(_MARGIN + 12, legend_y, name, anchor="start", color=color))
    return "\n".join([*parts, "</svg>", ""])


def _render_grid(axes: _Axes) -> list[str]:
    parts = []
    for tick in range(_TICK_COUNT + 1):
        x = axes.x_min + (axes.x_max - axes.x_min) * tick / _TICK_COUNT
        y = axes.y_max * tick / _TICK_COUNT
        x_px, y_px = axes.to_pixels(x, y)
        parts += [
            f'<path d="M{_MARGIN} {y_px}h{_PLOT_WIDTH}" stroke="#ddd"/>',
            _render_label(x_px, _HEIGHT - _MARGIN + 18, f"{x:g}"),
            _render_label(_MARGIN - 8, y_px + 4, _format_si(y), anchor="end"),
        ]
    return parts


def _render_bar(x: float, y: float, color: str) -> str:
    left = x - _BAR_PX / 2
    height = round(_HEIGHT - _MARGIN - y, 1)
    return f'<rect x="{left}" y="{y}" width="{_BAR_PX}" height="{height}" fill="{color}"/>'


def _render_line(pixels: Sequence[_Point], color: str) -> str:
    if len(pixels) == 1:  # a path of one point would be invisible
        [(x, y)] = pixels
        return f'<circle cx="{x}" cy="{y}" r="3" fill="{color}"/>'
    path = " ".join(f"{'L' if index else 'M'}{x} {y}" for index, (x, y) in enumerate(pixels))
    return f'<path d="{path}" fill="none" stroke="{color}" stroke-width="2"/>'


def _format_si(value: float) -> str:
    for size, sign in ((1_000_000, " M"), (1_000, " k")):
        if value >= size:
            return f"{value / size:.3g}{sign}"
    return f"{value:.3g}"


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
