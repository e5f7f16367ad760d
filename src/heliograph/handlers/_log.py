# SPDX-License-Identifier: Apache-2.0
"""Write events to the standard library's `logging` as `key=value` lines."""

from __future__ import annotations

import logging
import sys
from collections.abc import Mapping
from types import FrameType
from typing import Any, Final

from heliograph._plain import pairs, rendered
from heliograph._util.public_classes import set_module
from heliograph.handlers._catalog_traits import CatalogLike, TraitResolver
from heliograph.handlers._handler_options import HandlerCache
from heliograph.handlers._readable_values import format_fields

TRACE: Final = 5
"""The level for severity `trace`, which is below DEBUG and has no name in `logging`."""

_LEVELS: Final = {
    "trace": TRACE,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "fatal": logging.CRITICAL,
}

# Frames from these packages are skipped, so that a record points to the application's own line.
_SKIPPED_PACKAGES: Final = {
    *sys.stdlib_module_names,
    "anyio",
    "heliograph",
    "pymodbus",
    "trio",
    "outcome",
}

# The record has its own timestamp, and stack frames belong in a traceback.
_HIDDEN_KEYS: Final = frozenset({"monotonic_time", "system_time", "stacktrace"})


@set_module("heliograph.handlers")
class LogLine:
    """A handler that logs each event as one line of `key=value` pairs.

        heliograph.attach("log", "shop.order.placed", LogLine(catalog="shop"))

    The line contains the event's name, measurements and metadata. For structured formatters, they
    are also available as the record's `event`, `measurements` and `metadata` attributes, converted
    by `plain`. The record's file and line number point to the application code that emitted the
    event, or that called the part of heliograph that did.

    Args:
        logger: A logger or its name.
        level: The level of every record, as a number or name. Defaults to the severity in the
            catalog. Undeclared events use ERROR for a span's exception, and INFO otherwise.
        catalog: A catalog, or names or paths of catalogs, that provides severities. Its
            sensitive fields are omitted, as are those of every known catalog.
        traceback: Whether to pass an exception in the `reason` metadata to the logger as
            `exc_info`, unless it is sensitive. If its traceback contains a secret or a sensitive
            value, a redacted copy follows the line instead.

    Raises:
        ValueError: The level name is unknown.
        TypeError: `logger`, `level` or `traceback` has the wrong type.
        CatalogError: A catalog is invalid or can't be found.
    """

    __slots__ = ("_level", "_logger", "_resolver", "_traceback")

    def __init__(
        self,
        logger: str | logging.Logger = "heliograph.events",
        *,
        level: int | str | None = None,
        catalog: CatalogLike | None = None,
        traceback: bool = False,
    ) -> None:
        untyped_traceback: object = traceback
        if not isinstance(logger, str) and not hasattr(logger, "isEnabledFor"):
            raise TypeError(f"logger must be a logger or its name, got {logger!r}")
        if isinstance(untyped_traceback, str):  # the string "no" would be truthy
            raise TypeError(f"traceback must be true or false, got the string {traceback!r}")
        self._logger = logging.getLogger(logger) if isinstance(logger, str) else logger
        self._level = None if level is None else _validate_level(level)
        self._resolver = TraitResolver(catalog, exported=True)
        self._traceback = traceback

    def __call__(
        self,
        event: str,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        _config: object = None,
    ) -> None:
        """Log an event. The configuration passed to `attach` is ignored."""
        traits = self._resolver.resolve(event, metadata)
        level = self._level
        if level is None:
            level = _LEVELS[traits.severity or "info"]
        if not self._logger.isEnabledFor(level):
            return
        measurements, redacted, metadata = self._resolver.prepare(
            event, traits, measurements, metadata
        )
        measured = pairs(measurements, without=traits.hidden_measurements, measuring=True)
        plain_metadata = pairs(redacted, without=traits.hidden_metadata, messages=traits.messages)
        fields = format_fields(
            traits, _omit_hidden_keys(measured), _omit_hidden_keys(plain_metadata), metadata, gap=""
        )
        line = " ".join([rendered(event), *[f"{key}={text}" for key, text in fields]])
        exception = None
        if self._traceback and traits.messages and "reason" not in traits.hidden_metadata:
            reason = metadata.get("reason")
            exception = reason if isinstance(reason, BaseException) else None
        if exception is not None and (traceback := self._resolver.redacted_traceback(exception)):
            # A formatter would print the exception itself without redaction.
            line = f"{line}\n{traceback}"
            exception = None
        self._logger.log(
            level,
            "%s",
            line,
            exc_info=exception,
            extra={"event": event, "measurements": measured, "metadata": plain_metadata},
            stacklevel=_emitter_stacklevel(),
        )


_handlers: Final = HandlerCache(LogLine)


@_handlers.validated
def log_line(
    event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: object
) -> None:
    """Log an event as one line of `key=value` pairs.

        heliograph.attach("log", "shop.order.placed", heliograph.handlers.log_line)

    Args:
        event: The event's name.
        measurements: The event's measurements.
        metadata: The event's metadata.
        config: None, or a mapping of the arguments of `LogLine`: `logger`, `level`, `catalog`,
            `traceback`.

    Raises:
        TypeError: The configuration is not a mapping.
        ValueError: An option or the level name is unknown.
        CatalogError: A catalog is invalid or can't be found.
    """
    _handlers.get(config)(event, measurements, metadata, None)


def _omit_hidden_keys(values: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in values.items() if key not in _HIDDEN_KEYS}


def _validate_level(level: int | str) -> int:
    if isinstance(level, int):
        return level
    if not isinstance(level, str):
        raise TypeError(f"level must be a number or a name, got {level!r}")
    number = _LEVELS.get(level.lower(), logging.getLevelNamesMapping().get(level.upper()))
    if number is None:
        raise ValueError(f"unknown level {level!r}; use one of {', '.join(_LEVELS)}")
    return number


def _emitter_stacklevel() -> int:
    """Return the `stacklevel` from `LogLine.__call__` to the innermost application frame.

    heliograph's own threads have no such frame. Their outermost frame is used instead, which is not
    in heliograph either.
    """
    frame: FrameType | None = sys._getframe(1)
    level = 0
    while frame is not None:
        names = frame.f_globals
        name = names.get("__name__") or ""
        if name != "logging" and not name.startswith("importlib._bootstrap"):
            level += 1  # `logging` skips these frames when it applies `stacklevel`
            if (names.get("__package__") or name).partition(".")[0] not in _SKIPPED_PACKAGES:
                break
        frame = frame.f_back
    return level
