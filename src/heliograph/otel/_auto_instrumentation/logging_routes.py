# SPDX-License-Identifier: Apache-2.0
"""Finds the instances of OpenTelemetry's `LoggingHandler` that a logger's records can reach.

A route is the sequence of handlers from a logger to a `LoggingHandler`. Neither a queue nor loguru
reveals where its records go, so a `LoggingHandler` that belongs to no logger and no `QueueListener`
is assumed to be behind each of them. The exception is a plain handler that a logger had when the
export started: an application that replaces the root logger's handlers often removes the one from
`opentelemetry-instrument`, which stays alive but never receives another record.
"""

from __future__ import annotations

import gc
import logging
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache, wraps
from inspect import isfunction
from queue import Queue, SimpleQueue
from typing import Any, Final, Literal
from weakref import WeakSet, ref

type Kind = Literal["otel", "queue", "memory", "loguru", "socket"]
type Route = tuple[logging.Handler, ...]

_MAX_CACHED_CLASSES: Final = 256
# While a handler belongs to no logger, all loggers are searched at doubling intervals up to this.
_MAX_LOOKUPS_PER_SEARCH: Final = 256


def _find_kind(cls: type) -> Kind | None:
    """Return the part that a class of handlers can play in a route, if any."""
    # Classes are recognized by name, because importing their modules would slow down the startup.
    for base in cls.__mro__:
        if base.__name__ == "LoggingHandler" and base.__module__.startswith("opentelemetry."):
            return "otel"
        if base.__module__ == "logging.handlers" and base.__name__ == "QueueHandler":
            return "queue"
        if base.__module__ == "logging.handlers" and base.__name__ == "MemoryHandler":
            return "memory"
        if base.__module__ == "logging.handlers" and base.__name__ == "SocketHandler":
            return "socket"
    members = [member for base in cls.__mro__ for member in list(vars(base).values())]
    return "loguru" if any(map(_uses_loguru, filter(isfunction, members))) else None


kind_of: Final[Callable[[type], Kind | None]] = lru_cache(_MAX_CACHED_CLASSES)(_find_kind)


def _uses_loguru(function: Any) -> bool:
    values = list(function.__globals__.values())
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            values.append(cell.cell_contents)
    modules = {str(type(value).__module__).partition(".")[0] for value in values}
    return "loguru" in modules or "loguru" in function.__code__.co_names


def is_customized(handler: logging.Handler) -> bool:
    """Return whether a handler in a route runs code other than Python's and OpenTelemetry's."""
    cls: type = type(handler)
    methods = _stock_methods(cls)
    return methods is None or not methods.isdisjoint(vars(handler))


@lru_cache(_MAX_CACHED_CLASSES)
def _stock_methods(cls: type) -> frozenset[str] | None:
    """Return the method names of a standard handler class, or None for any other class."""
    is_otel = cls.__name__ == "LoggingHandler" and cls.__module__.startswith("opentelemetry.")
    if not is_otel and cls.__module__ != "logging.handlers":
        return None
    return frozenset(name for name in dir(cls) if callable(getattr(cls, name, None)))


def may_change(handler: logging.Handler, level: int) -> bool:
    """Return whether a handler in a route may reject or alter a record of this level."""
    has_settings = handler.filters or handler.formatter or handler.level > level
    return bool(has_settings) or is_customized(handler)


def sends_to_another_process(handler: logging.Handler) -> bool:
    """Return whether a handler is a `SocketHandler`, or a `QueueHandler` for another process."""
    kind = kind_of(type(handler))
    if kind == "queue":
        return not isinstance(getattr(handler, "queue", None), Queue | SimpleQueue)
    return kind == "socket"


def handlers_of(logger: logging.Logger | None) -> list[logging.Handler]:
    """Return the handlers that a logger calls."""
    handlers: list[logging.Handler] = []
    while logger is not None:
        handlers += logger.handlers
        logger = logger.parent if logger.propagate else None
    return handlers


def all_loggers() -> list[logging.Logger]:
    """Return the root logger and the loggers that `logging.getLogger` has created."""
    named = logging.root.manager.loggerDict.copy().values()
    return [logging.root, *[logger for logger in named if isinstance(logger, logging.Logger)]]


def routes_through(handlers: Iterable[logging.Handler], before: Route = ()) -> Iterator[Route]:
    """Yield the routes that continue `before` with one of these handlers."""
    for handler in handlers:
        kind = kind_of(type(handler))
        if kind in {None, "socket"} or handler in before:
            continue
        route = (*before, handler)
        if kind == "otel":
            yield route
        elif kind == "memory":
            yield from routes_through(filter(None, [getattr(handler, "target", None)]), route)
        else:
            yield from known_handlers.routes_behind(route)


class _KnownHandlers:
    """Weak references to the process's instances of `LoggingHandler` and `QueueListener`."""

    def __init__(self) -> None:
        self._handlers: list[ref[logging.Handler]] = []
        self._listeners: list[ref[Any]] | None = None
        self._initially_attached: WeakSet[logging.Handler] = WeakSet()
        self._owners: list[logging.Logger] = []
        self._failed_lookups = 0

    def find_existing(self) -> None:
        """Find the handlers that were created while `Handler.__init__` wasn't patched."""
        if "logging.handlers" in sys.modules or "loguru" in sys.modules:
            classes = [cls for cls in _subclasses(logging.Handler) if _is_otel(cls)]
            for handler in _find_instances(classes):
                self.add(handler)
            self._initially_attached.update(_attached_to(all_loggers()))

    def add(self, handler: logging.Handler) -> None:
        if not any(known() is handler for known in self._handlers):
            self._handlers[:] = [known for known in self._handlers if known() is not None]
            self._handlers.append(ref(handler))
        self._listeners = None  # a new handler may come with a new listener
        self._failed_lookups = 0

    def routes_behind(self, route: Route) -> Iterator[Route]:
        """Yield the ways in which a route to a queue or to loguru may continue."""
        if not self._handlers:
            return
        queue = getattr(route[-1], "queue", None)
        for listener in self._find_listeners():
            if listener.queue is queue:
                yield from routes_through(listener.handlers, route)
        for handler in self.unattached():
            yield (*route, handler)

    def indirect(self) -> list[logging.Handler]:
        """Return the handlers that may receive records from another process."""
        return [*self._listened(), *self.unattached()] if self._handlers else []

    def _listened(self) -> list[logging.Handler]:
        listeners = self._find_listeners()
        return _otel_handlers(handler for listener in listeners for handler in listener.handlers)

    def unattached(self) -> list[logging.Handler]:
        """Return the handlers that belong to no logger and no listener."""
        if not self._handlers:
            return []
        listened = self._listened()
        alive = [handler for known in self._handlers if (handler := known()) is not None]
        placed = [*listened, *_attached_to(self._owners)]
        handlers = [
            handler for handler in alive if handler not in placed and not self._is_unused(handler)
        ]
        failed = self._failed_lookups = self._failed_lookups + 1 if handlers else 0
        if handlers and (failed.bit_count() == 1 or failed % _MAX_LOOKUPS_PER_SEARCH == 0):
            self._owners = [logger for logger in all_loggers() if _attached_to([logger])]
            attached = _attached_to(self._owners)
            return [handler for handler in handlers if handler not in attached]
        return handlers

    def _is_unused(self, handler: logging.Handler) -> bool:
        """Return whether a handler without a logger or listener was removed, rather than moved."""
        if handler not in self._initially_attached or may_change(handler, logging.NOTSET):
            return False
        # Only its `repr` lists loguru's sinks.
        return "LoggingHandler" not in repr(getattr(sys.modules.get("loguru"), "logger", None))

    def _find_listeners(self) -> list[Any]:
        references = self._listeners
        if references is None:
            base = getattr(sys.modules.get("logging.handlers"), "QueueListener", None)
            instances = [] if base is None else _find_instances(_subclasses(base))
            references = self._listeners = [ref(listener) for listener in instances]
        listeners = [reference() for reference in references]
        return [listener for listener in listeners if hasattr(listener, "handlers")]


known_handlers: Final = _KnownHandlers()


def with_registration(initialize: Callable[..., None]) -> Callable[..., None]:
    """Wrap `Handler.__init__`, so that it adds each `LoggingHandler` to `known_handlers`."""

    @wraps(initialize)
    def initialize_and_register(self: logging.Handler, *args: Any, **options: Any) -> None:
        initialize(self, *args, **options)
        if _is_otel(type(self)):
            known_handlers.add(self)

    return initialize_and_register


def _is_otel(cls: type) -> bool:
    # Unlike `kind_of`, this caches nothing about a class whose module is still being imported.
    return any(base.__name__ == "LoggingHandler" for base in cls.__mro__) and kind_of(cls) == "otel"


def _otel_handlers(handlers: Iterable[logging.Handler]) -> list[logging.Handler]:
    """Return each `LoggingHandler` that is one of these handlers, or the target of one."""
    targets = [getattr(handler, "target", handler) for handler in handlers]
    return [target for target in targets if kind_of(type(target)) == "otel"]


def _attached_to(loggers: Iterable[logging.Logger]) -> list[logging.Handler]:
    return _otel_handlers(handler for logger in loggers for handler in logger.handlers)


def _subclasses(base: type) -> list[type]:
    children: list[type] = base.__subclasses__()
    return [base, *[cls for child in children for cls in _subclasses(child)]]


def _find_instances(classes: list[type]) -> list[Any]:
    """Search the heap, because `logging` has no public list of its handlers or listeners."""
    referrers = gc.get_referrers(*classes) if classes else []
    return [referrer for referrer in referrers if type(referrer) in classes]
