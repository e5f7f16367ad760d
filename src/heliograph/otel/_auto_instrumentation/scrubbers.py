# SPDX-License-Identifier: Apache-2.0
"""Keeps a spawned worker from exporting what its parent would have scrubbed.

A worker inherits the arguments of `configure`, but not the processors and `logging` filters that
the application added around that call. Any of them may be a scrubber, so the worker withholds what
they would see until it has others of the same names. Calling `configure` in the worker ends this,
because the application has then set up the worker's export itself.
"""

from __future__ import annotations

import logging
import multiprocessing
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from heliograph.otel._auto_instrumentation.logging_routes import (
    all_loggers,
    kind_of,
    sends_to_another_process,
)
from heliograph.otel._auto_instrumentation.scrubber_names import (
    Scrubber,
    of_handlers,
    of_logger,
    of_own_provider,
    of_processor,
    queued_below,
)
from heliograph.otel._process.spawn import exchange_scrubbers_through
lazy from heliograph.otel._settings.configuration import Signal

_log: Final = logging.getLogger("heliograph.otel")
_PROCESSED_SIGNALS: Final[tuple[Signal, ...]] = ("traces", "logs")
# The warnings differ by the scrubbers that they name.
_MAX_WARNINGS: Final = 100
_warnings: Final[set[str]] = set()


class ProcessScrubbers(NamedTuple):
    """The code in one process that may scrub its telemetry.

    Attributes:
        processors: By signal.
        of_loggers: By the name of the logger. They don't apply to its descendants.
        of_handlers: By the name of a logger, for all handlers that its records reach. They also
            apply to the descendants that have no entry.
        queued_below: A `LoggingHandler` may change records below this level that other processes
            put in a queue.
    """

    processors: dict[Signal, Counter[Scrubber]]
    of_loggers: dict[str, Counter[Scrubber]]
    of_handlers: dict[str, Counter[Scrubber]]
    queued_below: float = 0


class _Scrubbers:
    """This process's processors, and the scrubbers that it must match.

    Attributes:
        required: Those of the ancestors whose export this process has inherited.
        may_withhold: False until there is a reason to check each span and log record.
    """

    def __init__(self) -> None:
        self.required: Sequence[ProcessScrubbers] = ()
        self.may_withhold: bool = False
        self._bypassed: set[Signal] = set()
        self._added: dict[Signal, Counter[Scrubber]] = {
            signal: Counter() for signal in _PROCESSED_SIGNALS
        }
        self._matched: set[Signal] = set()
        self._is_configured = False
        self._has_spawned = False

    def note_processor(self, signal: Signal, processor: object) -> None:
        """Record that the application has added a processor to one of heliograph's providers."""
        added = of_processor(processor)
        self._added[signal] = self._added[signal] + added
        if added and self._has_spawned and multiprocessing.active_children():
            warn_once(
                f"The processor {_format(added)} doesn't apply to the workers that are already "
                f"running, which export {signal} without it. Add it before you start them"
            )

    def note_bypassed_provider(self, signal: Signal) -> None:
        """Record that a global provider was shut down, so that its processors see nothing."""
        self._bypassed.add(signal)
        self.may_withhold = True

    def note_configure(self) -> None:
        """Record that the application has set up this process's export itself."""
        self._is_configured = True
        self.required = ()

    def inherit(self, required: Sequence[ProcessScrubbers]) -> None:
        """Require the ancestors' scrubbers, unless the main module has called `configure`."""
        if not self._is_configured:
            self.required = required
            self.may_withhold |= bool(self.required)
            self._matched.clear()

    def for_child(self) -> list[ProcessScrubbers]:
        """Return what a spawned child has to match."""
        self._has_spawned = True
        loggers = all_loggers()
        local = ProcessScrubbers(
            {signal: self._processors(signal) for signal in _PROCESSED_SIGNALS},
            {logger.name: of_logger(logger) for logger in loggers if logger.filters},
            {
                logger.name: of_handlers(logger)
                for logger in loggers
                if logger.handlers or not logger.propagate or logger is logging.root
            },
            queued_below(),
        )
        named = [
            *local.processors.values(),
            *local.of_loggers.values(),
            *local.of_handlers.values(),
        ]
        return [*self.required, local] if any(named) or local.queued_below else [*self.required]

    def _processors(self, signal: Signal) -> Counter[Scrubber]:
        return self._added[signal] + of_own_provider(signal)

    def lacks_processors(self, signal: Signal) -> bool:
        """Return whether a processor that may scrub doesn't see a signal, and warn if so."""
        if signal in self._bypassed and (bypassed := of_own_provider(signal)):
            warn_once(
                f"heliograph withholds {signal}, because it can't pass them to what may scrub "
                f"them: {_format(bypassed)}. Start the application without opentelemetry-instrument"
            )
            return True
        if not self.required or signal in self._matched:
            return False
        needed = _union(ancestor.processors[signal] for ancestor in self.required)
        missing = needed - self._processors(signal)
        if missing:
            _warn_of_missing(signal, "processor", missing)
        else:
            self._matched.add(signal)  # processors can't be removed
        return bool(missing)

    def lacks_filters(self, logger: logging.Logger, level: int) -> bool:
        """Return whether a filter that is required for a record is missing, and warn if so."""
        needed = _union(_applying_to(logger.name, ancestor) for ancestor in self.required)
        if not needed:
            return False
        lacking = needed - (of_logger(logger) + of_handlers(logger))
        missing = Counter(scrubber for scrubber in lacking if level < scrubber.below)
        if missing:
            _warn_of_missing("the records of some loggers", "logging setup", missing)
        return bool(missing)

    def is_left_to_ancestor(self, handlers: Iterable[logging.Handler], level: int) -> bool:
        """Return whether a queue may take a record to a `LoggingHandler` that may change it."""
        if all(level >= ancestor.queued_below for ancestor in self.required):
            return False
        return any(
            kind_of(type(handler)) == "queue" and sends_to_another_process(handler)
            for handler in handlers
        )


scrubbers: Final = _Scrubbers()
exchange_scrubbers_through(scrubbers)


def _applying_to(logger: str, process: ProcessScrubbers) -> Counter[Scrubber]:
    ancestor = logger
    while ancestor and ancestor not in process.of_handlers:
        ancestor = ancestor.rpartition(".")[0]
    inherited = process.of_handlers.get(ancestor or logging.root.name, Counter())
    return inherited + process.of_loggers.get(logger, Counter())


def _union(counters: Iterable[Counter[Scrubber]]) -> Counter[Scrubber]:
    union: Counter[Scrubber] = Counter()
    for counter in counters:
        union |= counter
    return union


def _format(names: Iterable[Scrubber]) -> str:
    return ", ".join(sorted({scrubber.name for scrubber in names}))


def _warn_of_missing(data: str, kind: str, missing: Iterable[Scrubber]) -> None:
    warn_once(
        f"This worker withholds {data}, because it lacks its parent's {kind} that may scrub them: "
        f"{_format(missing)}. Repeat that setup in the worker, as in a pool's initializer. "
        "If it doesn't scrub, you can call otel.configure there instead"
    )


def warn_once(message: str) -> None:
    """Log a warning the first time. This never raises, even if the application's handlers do."""
    if message not in _warnings and len(_warnings) < _MAX_WARNINGS:
        _warnings.add(message)
        with suppress(Exception):
            _log.warning(message)
