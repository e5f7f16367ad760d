# SPDX-License-Identifier: Apache-2.0
"""Names the processors and `logging` filters that may scrub, for comparison across processes."""

from __future__ import annotations

import logging
import os
from collections import Counter
from collections.abc import Iterable
from functools import cache, partial
from math import inf
from typing import Any, Final, NamedTuple

from heliograph.otel._auto_instrumentation.logging_routes import (
    handlers_of,
    is_customized,
    known_handlers,
    may_change,
    routes_through,
)
from heliograph.otel._process.bridge_registry import registry
from heliograph.otel._recording.ending_hooks import ending_hook_names
from heliograph.otel._settings.variable_parsing import global_provider
lazy from heliograph.otel._settings.configuration import Signal

_OTEL: Final = "opentelemetry."
# Their filters and record factories only add fields, or silence their own messages.
_HARMLESS_PACKAGES: Final = (_OTEL, "heliograph.")
# These filters only add a field or read `settings.DEBUG`. They are listed one by one, because their
# modules may have others, such as Django's `CallbackFilter`, that run the application's code.
_HARMLESS_FILTERS: Final = {
    ("asgi_correlation_id.log_filters", "CeleryTracingIdsFilter"),
    ("asgi_correlation_id.log_filters", "CorrelationIdFilter"),
    ("coloredlogs", "HostNameFilter"),
    ("coloredlogs", "ProgramNameFilter"),
    ("coloredlogs", "UserNameFilter"),
    ("django.utils.log", "RequireDebugFalse"),
    ("django.utils.log", "RequireDebugTrue"),
}
# The private attributes in which the SDK's providers and composite processors keep their parts.
_PARTS: Final = (
    "_active_span_processor",
    "_multi_log_record_processor",
    "_span_processors",
    "_log_record_processors",
)


class Scrubber(NamedTuple):
    """Code that may scrub telemetry. In `logging`, it only affects levels under `below`."""

    module: str
    name: str
    below: float = inf


def of_processor(processor: object) -> Counter[Scrubber]:
    """Name a processor, unless all of its hooks are OpenTelemetry's own."""
    bases = [base for base in type(processor).__mro__ if base.__module__.startswith(_OTEL)]
    hooks = ("on_start", *ending_hook_names(), "on_end", "on_emit")
    if not bases or any(_is_overridden(processor, hook) for hook in hooks):
        return Counter([_identify(processor)])
    if any("Multi" in base.__name__ for base in bases):
        return _of_parts(processor)
    return Counter()


def _is_overridden(processor: object, hook: str) -> bool:
    if hook in getattr(processor, "__dict__", ()):
        return True
    owner = next((base for base in type(processor).__mro__ if hook in vars(base)), None)
    return owner is not None and not owner.__module__.startswith(_OTEL)


def _of_parts(composite: object) -> Counter[Scrubber]:
    """Name the processors in a composite, or the composite itself if they can't be read."""
    for attribute in _PARTS:
        parts = getattr(composite, attribute, None)
        if parts is not None:
            processors = parts if isinstance(parts, tuple | list) else [parts]
            return sum(map(of_processor, processors), Counter())
    scrubber = _identify(composite)
    if any(base.__module__.startswith(f"{_OTEL}sdk.") for base in type(composite).__mro__):
        _warn_unreadable(scrubber.name)
        # Another process's instance may have other parts, so it must not match.
        scrubber = scrubber._replace(module=f"process {os.getpid()}")
    return Counter([scrubber])


@cache
def _warn_unreadable(name: str) -> None:
    logging.getLogger("heliograph.otel").warning(
        "The processors in %s can't be listed with this version of opentelemetry-sdk, so spawned "
        "workers withhold its signal. Upgrade heliograph, or call otel.configure in the workers",
        name,
    )


def of_own_provider(signal: Signal) -> Counter[Scrubber]:
    """Name the processors of a global provider that the application has set itself."""
    provider = global_provider(signal)
    installed = None if registry.providers is None else registry.providers.installed.get(signal)
    if provider is None or provider is installed or "Proxy" in type(provider).__name__:
        return Counter()
    return _of_parts(provider)


def of_logger(logger: logging.Logger) -> Counter[Scrubber]:
    """Name a logger's own filters."""
    return _of_callables(logger.filters)


def of_handlers(logger: logging.Logger) -> Counter[Scrubber]:
    """Name whatever else may change a logger's records before they are exported."""
    handlers = handlers_of(logger)
    on_routes = {id(handler): handler for route in routes_through(handlers) for handler in route}
    names = sum(map(_of_route_handler, on_routes.values()), Counter[Scrubber]())
    # A filter on any other handler can change the record in place, or be the one to reject it.
    for handler in handlers:
        if id(handler) not in on_routes:
            names += _of_callables(getattr(handler, "filters", ()))
            is_custom = type(handler).__module__ not in {"logging", "logging.handlers"}
            if is_custom and known_handlers.unattached():  # it may pass on a scrubbed copy
                names[_identify(handler)] += 1
    if (factory := logging.getLogRecordFactory()) is not logging.LogRecord:
        names += _of_callables([factory])
    return names


def queued_below() -> float:
    """Return the level below which a `LoggingHandler` behind a queue may change records."""
    handlers = known_handlers.indirect()
    if any(may_change(handler, handler.level) for handler in handlers):
        return inf
    return max((handler.level for handler in handlers), default=0)


def _of_route_handler(handler: logging.Handler) -> Counter[Scrubber]:
    names = _of_callables(handler.filters)
    if handler.formatter is not None and type(handler.formatter) is not logging.Formatter:
        names[_identify(handler.formatter)] += 1
    if is_customized(handler):
        names[_identify(handler)] += 1
    if handler.level:
        level = logging.getLevelName(handler.level)
        names[Scrubber("", f"{type(handler).__name__}(level={level})", handler.level)] += 1
    return names


def _of_callables(callables: Iterable[object]) -> Counter[Scrubber]:
    return Counter(
        scrubber
        for scrubber in map(_identify, list(callables))
        if not scrubber.module.startswith(_HARMLESS_PACKAGES)
        and (scrubber.module, scrubber.name) not in _HARMLESS_FILTERS
    )


def _identify(code: Any) -> Scrubber:
    while isinstance(code, partial):
        code = code.func
    named = code if isinstance(getattr(code, "__qualname__", None), str) else type(code)
    name = named.__qualname__
    if type(code) is logging.Filter:
        name = f"Filter({code.name!r})"
    module = str(getattr(named, "__module__", ""))
    # A spawned worker imports the main module under another name.
    return Scrubber("__main__" if module == "__mp_main__" else module, name)
