# SPDX-License-Identifier: Apache-2.0
"""The exceptions to the rule that in every cell, the control arrives and the private value doesn't.

Patterns are those of `fnmatch`, and `|` separates alternatives.
"""

from __future__ import annotations

from collections.abc import Callable
from fnmatch import fnmatchcase
from typing import NamedTuple

from tests.privacy import scrubbers
from tests.privacy.canaries import Route
from tests.privacy.kinds import Kind
from tests.privacy.outputs import Output
from tests.privacy.runs import Run


def _matches(name: str, patterns: str) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns.split("|"))


class Accepted(NamedTuple):
    """Cells that are known to leak. Each of them must leak, so that the list stays true."""

    kinds: str
    outputs: str
    reason: str
    when: Callable[[Run], bool] = lambda _: True

    def covers(self, kind: Kind, output: Output, run: Run) -> bool:
        is_named = _matches(kind.name, self.kinds) and _matches(output.name, self.outputs)
        return is_named and self.when(run)


class Absent(NamedTuple):
    """Routes that a kind doesn't take in some runs. A leak there still counts."""

    kinds: str
    routes: Route
    reason: str
    when: Callable[[Run], bool]


_HANDLERS = "Console|JsonLines|LogLine|failure events"
_SNAPSHOTS = "stream|pytest"
_LOCAL_METRICS = "scrape|page metrics"
_EXPORTS = "OTLP spans|OTLP logs|console exporter|disk buffer|page"
_UNDECLARED_KEYS = "event: undeclared key *|event: sensitive key in the wrong mapping"

ACCEPTED = [
    Accepted(
        "event: unexported field",
        f"Console|JsonLines|LogLine|{_SNAPSHOTS}|{_LOCAL_METRICS}",
        "`attribute: none` only keeps a field out of the export.",
    ),
    Accepted(
        "bound: unexported field",
        f"Console|JsonLines|failure events|{_SNAPSHOTS}",
        "The same goes for a bound field, except in log lines, which may be exported.",
    ),
    Accepted(
        "bound: unexported field|bound: URL password|bound: field with a credential's name",
        "baggage",
        "The application has asked to propagate these fields, and only sensitive ones are omitted.",
    ),
    Accepted(
        "event: undeclared key beside *",
        _LOCAL_METRICS,
        "A metric that is defined in code has the tags that it lists, even if they are undeclared.",
    ),
    Accepted(
        _UNDECLARED_KEYS,
        _SNAPSHOTS,
        "A snapshot can't tell an undeclared key from a bound field, which it shows.",
    ),
    Accepted(
        "exception: *|library: exception's *",
        _SNAPSHOTS,
        "A snapshot's repr doesn't mask values in exceptions. That takes `exceptions: class`.",
    ),
    Accepted(
        "event: undeclared key of a public event",
        _HANDLERS,
        "Extra keys are a common way to debug, so only events with a sensitive field mask them.",
    ),
    Accepted(
        "processor: * of an event's *",
        f"Console|JsonLines|LogLine|{_SNAPSHOTS}",
        "Handlers receive events directly, and OpenTelemetry's processors only see the export.",
    ),
    Accepted(
        "processor: attribute of an event's record",
        "OTLP logs",
        "The body repeats the attributes, and the application's own provider runs the processor.",
        lambda run: run.has_own_providers,
    ),
    Accepted(
        "library: *|logging: extra *|logging: message *|exception: * logging record"
        "|LoggingHandler: * secret extra",
        "OTLP *",
        "Libraries and log handlers call the application's own providers, bypassing heliograph.",
        lambda run: run.has_own_providers,
    ),
    Accepted(
        "LoggingHandler: * secret extra",
        "page",
        "The page reads from those providers, and can't recognize a secret without its name.",
        lambda run: run.has_own_providers,
    ),
    Accepted(
        "logging: extra with a nested *|exception: * logging record|library: exception's *",
        "page",
        "The page reads from those providers too, and only knows the attributes of catalogs.",
        lambda run: run.has_own_providers,
    ),
    Accepted(
        "exception: *",
        "OTLP spans|OTLP logs|page",
        "A standalone module that calls the providers directly doesn't mask values in exceptions.",
        lambda run: run.setup == "none",
    ),
    Accepted(
        "event: unexported field|event: undeclared key *",
        _EXPORTS,
        "The events of a catalog that isn't exported count as undeclared, apart from its marks.",
        lambda run: run.catalog == "loaded",
    ),
    Accepted(
        "processor: * of an event's *",
        "OTLP logs|console exporter|disk buffer|page",
        "`LogLine`'s line for an undeclared event is exported like any other `logging` record."
        " A log processor receives it, but the one here doesn't scrub it.",
        lambda run: (
            run.catalog == "loaded" and not run.has_own_providers and run.lacks != "processors"
        ),
    ),
]
ABSENT = [
    Absent(
        "event: *|bound: *",
        Route.EXPORTED_METRICS,
        "A catalog that isn't exported defines no metrics.",
        lambda run: run.catalog == "loaded",
    ),
    Absent(
        "event: sensitive result|event: class-only exception|event: nested *",
        Route.SPANS | Route.LOGS,
        "Undeclared events export neither results, mappings nor exception messages.",
        lambda run: run.catalog == "loaded",
    ),
    Absent(
        "exception: *",
        Route.SPANS,
        "Undeclared spans export no exception messages.",
        lambda run: run.catalog == "loaded",
    ),
    Absent(
        "event: sensitive result",
        Route.SPANS | Route.EXPORTED_METRICS,
        "A standalone module's failed result is an exception, of which only the class is exported.",
        lambda run: run.catalog == "standalone",
    ),
    Absent(
        "bound: *",
        Route.EXPORTED_METRICS,
        "The metrics of a standalone module can't have bound tags.",
        lambda run: run.catalog == "standalone",
    ),
    Absent(
        "bound: *",
        Route.LOCAL_METRICS,
        "Only a catalog's metrics have bound tags, and only `configure` keeps them in memory.",
        lambda run: run.catalog in {"loaded", "standalone"} or run.has_own_providers,
    ),
    Absent(
        "*",
        Route.LOCAL_METRICS,
        "The page only creates its database for a span or log record, and all are withheld.",
        lambda run: run.lacks == "processors",
    ),
    Absent(
        "bound: *|logging: bound *",
        Route.SPANS | Route.LOGS | Route.BAGGAGE,
        "Only a bridge exports and propagates bound fields.",
        lambda run: run.setup == "none",
    ),
    Absent(
        "logging: *|filter: *|processor: * logging record",
        Route.LOGS,
        "Without a `LoggingHandler`, nothing passes records to the application's own provider.",
        lambda run: run.has_own_providers and scrubbers.LoggingHandler is None,
    ),
]


def routes_of(kind: Kind, run: Run) -> Route:
    """Return the routes on which a kind's control must arrive."""
    routes = kind.routes
    for absent in ABSENT:
        if _matches(kind.name, absent.kinds) and absent.when(run):
            routes &= ~absent.routes
    return routes


def withheld_routes(kind: Kind, run: Run) -> Route:
    """Return the routes that a worker must withhold, because it lacks its parent's scrubbing."""
    if run.lacks == "processors":
        return Route.SPANS | Route.LOGS
    if run.lacks == "filters" and kind.set_up is not None:
        return Route.LOGS
    return Route(0)
