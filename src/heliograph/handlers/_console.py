# SPDX-License-Identifier: Apache-2.0
"""Human-readable console output for events: aligned, colored, and indented by span nesting."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Hashable, Iterable, Mapping
from contextvars import ContextVar
from typing import Any, Final, Literal, TextIO

from heliograph import Error
from heliograph._core.spans import SPAN_CONTEXT, now
from heliograph._plain import Limits, pairs, plain, rendered
from heliograph._util.public_classes import set_module
from heliograph.handlers._catalog_traits import CatalogLike, TraitResolver, Traits
from heliograph.handlers._handler_options import HandlerCache
from heliograph.handlers._readable_values import format_fields

# Limits that keep an event readable on a terminal line.
_LIMITS: Final = Limits(depth=3, items=8, text=120, nodes=64)
_MAX_INDENT_LEVELS: Final = 8
_MAX_OPEN_SPANS: Final = 64
_FIELD_GAP: Final = "  "

_HIDDEN_KEYS: Final = frozenset({"monotonic_time", "system_time", "stacktrace", SPAN_CONTEXT})

_DIM, _RED, _GREEN, _YELLOW, _BLUE, _CYAN = "2", "31", "32", "33", "34", "36"
_KIND_COLORS: Final = {"start": _CYAN, "stop": _GREEN, "exception": _RED, "point": _BLUE}
_SEVERITY_COLORS: Final = {
    "trace": _DIM,
    "debug": _DIM,
    "warn": _YELLOW,
    "error": _RED,
    "fatal": _RED,
}

# The open spans, each paired with the console that printed its start. This is a context variable so
# that concurrent tasks don't indent each other's lines.
_open_spans: ContextVar[tuple[tuple[object, Hashable], ...]] = ContextVar(
    "heliograph_open_spans", default=()
)


@set_module("heliograph.handlers")
class Console:
    """A handler that prints each event on one line, wrapping it if the terminal is too narrow.

        checkout = ["shop.checkout.start", "shop.checkout.stop", "shop.checkout.exception"]
        heliograph.attach_many("console", [*checkout, "shop.order.placed"], Console())

        12:00:00.001  shop.checkout.start         cart=A-17
        12:00:00.002    shop.order.placed         count=1
        12:00:00.008  shop.checkout.stop          duration=7.2 ms  cart=A-17

    Durations are scaled to a readable unit. Output is colored if `NO_COLOR` is not set, and either
    `FORCE_COLOR` is set or the output is a terminal other than `dumb`. Control characters are
    escaped. The handler never raises; a line that can't be printed is dropped.

    Args:
        output: `"stdout"`, `"stderr"` (the default) or an open text file. The standard streams are
            looked up for each event, so redirection works.
        color: Whether to use colors. None detects it as described above.
        catalog: A catalog, or names or paths of catalogs, that provides severities and units.
            Its sensitive fields are omitted, as are those of every known catalog.
        width: The width of the name column, including indentation. Longer names are not truncated.

    Raises:
        TypeError: `color` is a string, or `width` is not an integer.
        ValueError: `output` is invalid.
        CatalogError: A catalog is invalid or can't be found.
    """

    __slots__ = ("_color", "_color_cache", "_output", "_resolver", "_token", "_width")

    def __init__(
        self,
        output: TextIO | Literal["stdout", "stderr"] | None = None,
        *,
        color: bool | None = None,
        catalog: CatalogLike | None = None,
        width: int = 36,
    ) -> None:
        _validate_options(output, color, width)
        self._output: TextIO | str = "stderr" if output is None else output
        self._color = color
        self._resolver = TraitResolver(catalog)
        self._width = width
        self._color_cache: tuple[TextIO | None, bool] = (None, False)
        # Use a token rather than `id(self)`, which Python may reuse after the console is deleted.
        self._token = object()

    def __call__(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _config: object = None,
    ) -> None:
        """Print an event. The configuration passed to `attach` is ignored."""
        output = getattr(sys, self._output) if isinstance(self._output, str) else self._output
        if output is None:
            return  # the process has no standard streams, as with pythonw
        try:
            columns = _terminal_width(output)
            line = self._format(event, measurements, metadata, self._is_colored(output), columns)
            _print(line, output)
        except Exception:  # noqa: BLE001, S110 - a closed or broken terminal must not raise
            pass

    def _format(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        colored: bool,
        columns: int,
    ) -> str:
        traits = self._resolver.resolve(event, metadata)
        measurements, redacted, metadata = self._resolver.prepare(
            event, traits, measurements, metadata
        )
        shown_measurements = pairs(
            measurements, _LIMITS, traits.hidden_measurements | _HIDDEN_KEYS, measuring=True
        )
        shown_metadata = pairs(
            redacted, _LIMITS, traits.hidden_metadata | _HIDDEN_KEYS, messages=traits.messages
        )
        fields = format_fields(traits, shown_measurements, shown_metadata, metadata)

        clock = _format_time(measurements.get("system_time"))
        indent = "  " * self._track_depth(traits, metadata)
        name = f"{indent}{rendered(plain(event, _LIMITS))}".ljust(self._width)
        heading = f"{clock}  {name}"
        body = _join_fields(fields, len(heading), columns, colored=colored)
        if colored:
            heading = f"{_colorize(_DIM, clock)}  {_colorize(_name_color(traits, metadata), name)}"
        return f"{heading}{body}".rstrip()

    def _track_depth(self, traits: Traits, metadata: Mapping[str, Any]) -> int:
        """Return an event's nesting depth, and track the span that it starts or ends."""
        spans = _open_spans.get()
        own_spans = [span for console, span in spans if console is self._token]
        context = metadata.get(SPAN_CONTEXT)
        if context is None or traits.kind == "point":
            return min(len(own_spans), _MAX_INDENT_LEVELS)
        span = (self._token, context)
        if traits.kind == "start":
            if span not in spans:
                # Bounded, because a span that ends in another context is never removed here.
                _open_spans.set((*spans, span)[-_MAX_OPEN_SPANS:])
            return min(len(own_spans), _MAX_INDENT_LEVELS)
        if span in spans:
            _open_spans.set(tuple([other for other in spans if other != span]))
            return min(own_spans.index(context), _MAX_INDENT_LEVELS)
        return min(len(own_spans), _MAX_INDENT_LEVELS)

    def _is_colored(self, output: TextIO) -> bool:
        if self._color is not None:
            return self._color
        cached_output, colored = self._color_cache
        if cached_output is not output:
            colored = _supports_color(output)
            self._color_cache = (output, colored)
        return colored


_handlers: Final = HandlerCache(Console)


@_handlers.validated
def console_line(
    event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: object
) -> None:
    """Print an event as one human-readable line.

        heliograph.attach("console", "shop.order.placed", console_line)

    Args:
        event: The event's name.
        measurements: The event's measurements.
        metadata: The event's metadata.
        config: None, or a mapping of the arguments of `Console`: `output` (`stdout` or `stderr`),
            `color`, `catalog`, `width`.

    Raises:
        TypeError: The configuration is not a mapping, or a value has the wrong type.
        ValueError: An option is unknown, or `output` is invalid.
        CatalogError: A catalog is invalid or can't be found.
    """
    _handlers.get(config)(event, measurements, metadata, None)


def _validate_options(output: object, color: object, width: object) -> None:
    named = output in {"stdout", "stderr"} if isinstance(output, str) else output is None
    if not (named or hasattr(output, "write")):
        raise ValueError(f"output must be stdout, stderr or an open text file, got {output!r}")
    if isinstance(color, str):  # the string "no" would be truthy
        raise TypeError(f"color must be true or false, got the string {color!r}")
    if not hasattr(width, "__index__"):
        raise TypeError(f"width must be an integer, got {width!r}")


def _name_color(traits: Traits, metadata: Mapping[str, Any]) -> str:
    if traits.severity in _SEVERITY_COLORS:
        return _SEVERITY_COLORS[traits.severity]
    if any(isinstance(value, Error) for value in metadata.values()):
        return _RED
    return _KIND_COLORS[traits.kind]


def _join_fields(
    fields: Iterable[tuple[str, str]], column: int, columns: int, *, colored: bool
) -> str:
    """Join the fields that follow `column`, wrapping between them unless `columns` is 0."""
    indent = min(column + len(_FIELD_GAP), columns // 2)
    parts: list[str] = []
    for key, value in fields:
        length = len(f"{key}={value}")
        overflows = columns > 0 and column + len(_FIELD_GAP) + length > columns
        if overflows and column > indent:
            separator = "\n" + " " * indent
            column = indent + length
        else:
            separator = _FIELD_GAP
            column += len(_FIELD_GAP) + length
        label = _colorize(_DIM, f"{key}=") if colored else f"{key}="
        parts.append(f"{separator}{label}{value}")
    return "".join(parts)


def _terminal_width(output: TextIO) -> int:
    """Return the terminal's width, or 0 (no wrapping) if the output is not a terminal."""
    try:
        return os.get_terminal_size(output.fileno()).columns
    except AttributeError, OSError, ValueError:
        return 0


def _format_time(system_time: object) -> str:
    if not isinstance(system_time, int) or not 0 <= system_time < 2**63:
        _, system_time = now()
    seconds, nanoseconds = divmod(system_time, 1_000_000_000)
    return f"{time.strftime('%H:%M:%S', time.localtime(seconds))}.{nanoseconds // 1_000_000:03d}"


def _colorize(color: str, text: str) -> str:
    return f"\x1b[{color}m{text}\x1b[0m"


def _supports_color(output: TextIO) -> bool:
    # Per no-color.org and force-color.org, the variables only count if they are not empty.
    if os.environ.get("NO_COLOR"):
        return False
    if os.environ.get("FORCE_COLOR"):
        return True
    return os.environ.get("TERM") != "dumb" and hasattr(output, "isatty") and output.isatty()


def _print(line: str, output: TextIO) -> None:
    try:
        output.write(f"{line}\n")
    except UnicodeEncodeError:
        encoding = output.encoding
        output.write(f"{line}\n".encode(encoding, "backslashreplace").decode(encoding))
