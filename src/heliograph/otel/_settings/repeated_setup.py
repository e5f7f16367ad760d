# SPDX-License-Identifier: Apache-2.0
"""Makes setup idempotent, so that starting the bridge twice doesn't export everything twice.

This happens when a notebook cell is rerun, or when two libraries each start the bridge. A setup is
identified by its effect, regardless of whether a setting came from an argument, an environment
variable, a file or a default. If two bridges would send the same data to the same destination:

*   With the same effect, the running bridge is returned.
*   With a different effect, the new bridge replaces the old one if it exports at least as much.
*   Otherwise the call is rejected, because either choice would lose or duplicate data.

Bridges with disjoint catalogs run side by side. In that case, neither treats the events of the
other's catalogs as undeclared; see `Bridge`.

A provider's destination is unknown. The global providers, which `opentelemetry-instrument` sets up,
are assumed to use the same collector as `configure`, because both read the same environment
variables. A provider that is passed explicitly is assumed to have a separate destination.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, Protocol

from opentelemetry.sdk.resources import PROCESS_PARENT_PID, PROCESS_PID, SERVICE_INSTANCE_ID
from opentelemetry.sdk.trace.sampling import ParentBased, Sampler

from heliograph.otel._process import hooks
from heliograph.otel._settings.backoff import Backoff
from heliograph.otel._settings.catalogs import load_components
from heliograph.otel._settings.defined_metrics import DefinedMetrics
from heliograph.otel._settings.open_span_limits import OpenSpanLimits
from heliograph.otel.errors import ConfigurationError, Fault
lazy from heliograph.catalog import Catalog
lazy from heliograph.otel._process.resource import ProcessResource
lazy from heliograph.otel._settings.configuration import (
    CommonOptions,
    Options,
    Settings,
    Signal,
    UndeclaredPolicy,
)

EXPLICIT_PROVIDER: Final = "a given provider"
"""The destination of data that goes to an explicitly passed provider."""

# These resource attributes differ between two identical setups, or change in a forked child.
_GENERATED_ATTRIBUTES: Final = frozenset({PROCESS_PID, PROCESS_PARENT_PID, SERVICE_INSTANCE_ID})
# The variables that a starting bridge reads outside of `resolve_settings`.
_LATE_VARIABLES: Final = (
    "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS",
    "OTEL_PYTHON_LOG_CORRELATION",
    "HELIOGRAPH_LOG_BODY",
)


class SetupIdentity(NamedTuple):
    """What a bridge exports, where to, and with which settings."""

    catalog: Catalog
    destinations: Mapping[Signal, str | None]
    """Each signal's destination: a URL, `EXPLICIT_PROVIDER`, or None for a global provider."""
    discovers_catalogs: bool
    """Whether the catalogs were discovered, as opposed to being passed explicitly."""
    exports_undeclared: bool
    undeclared_policy: UndeclaredPolicy | None
    """The explicit policy, which silences some warnings. Only its effect, above, is compared."""
    settings: Mapping[str, object]
    """All other resolved settings, which share no mutable collection with the application."""
    metrics: DefinedMetrics

    @property
    def is_open_ended(self) -> bool:
        """Whether the bridge also exports events that `catalog` doesn't declare."""
        return self.discovers_catalogs or self.exports_undeclared

    def is_same(self, other: SetupIdentity) -> bool:
        """Return whether both setups have the same effect."""
        return (
            self.destinations == other.destinations
            and self.discovers_catalogs == other.discovers_catalogs
            and self.exports_undeclared == other.exports_undeclared
            and _equal(self.metrics, other.metrics)
            and _equal(self.settings, other.settings)
            and load_components(self.catalog).documents == load_components(other.catalog).documents
        )

    def differences(self, other: SetupIdentity) -> list[str]:
        """Return the names of this setup's settings that have another value in `other`."""
        is_equal = {
            "catalogs": self._catalog_names() == other._catalog_names(),
            "signals": self.destinations.keys() == other.destinations.keys(),
            "undeclared": self.exports_undeclared == other.exports_undeclared,
            "metrics": _equal(self.metrics, other.metrics),
        }
        for name, value in self.settings.items():
            is_equal[name] = _equal(value, other.settings.get(name))
        return [name for name in is_equal if not is_equal[name]]

    def shared_signals(self, other: SetupIdentity) -> list[Signal]:
        """Return the signals that both setups send to the same destination."""
        return [
            signal
            for signal, destination in self.destinations.items()
            if signal in other.destinations
            and _is_same_destination(destination, other.destinations[signal])
        ]

    def shared_sources(self, other: SetupIdentity) -> list[str]:
        """Return the names of the sources that both setups export, to any destination."""
        sources = sorted(self._catalog_names() & other._catalog_names())
        sources += [metric.name for metric in self.metrics if metric in other.metrics]
        if self.is_open_ended and other.is_open_ended:
            sources.append("events outside the catalogs")
        return sources

    def duplicated_signals(self, other: SetupIdentity) -> list[Signal]:
        """Return the signals for which a destination would receive some events from both."""
        return self.shared_signals(other) if self.shared_sources(other) else []

    def covers(self, other: SetupIdentity) -> bool:
        """Return whether this setup exports all signals and catalogs that `other` does."""
        return (
            self.destinations.keys() >= other.destinations.keys()
            and self._catalog_names() >= other._catalog_names()
        )

    def _catalog_names(self) -> set[str]:
        return {document.name for document in self.catalog.documents}


def identify_pipeline_setup(
    options: Options, settings: Settings, catalog: Catalog
) -> SetupIdentity:
    """Return the identity of a call to `configure`."""
    resolved = settings._asdict()
    resolved |= {
        # These objects are created for each call, and don't compare by value.
        "resource": _comparable_resource(settings.resource),
        "sampler": _comparable_sampler(settings.sampler, options.sampler),
        "span_limits": vars(settings.span_limits),
        "log_limits": vars(settings.log_limits),
        # These arguments have no counterpart in `Settings`.
        "id_generator": options.id_generator,
        "backoff": options.backoff or Backoff(),
        "exit_timeout": options.exit_timeout,
    }
    del resolved["unsupported_variables"]  # they have no effect
    undeclared = resolved.pop("undeclared")
    endpoints = {signal: target.endpoint for signal, target in settings.destinations.items()}
    return _identify(options, catalog, endpoints, undeclared, resolved)


def identify_provider_setup(
    options: CommonOptions,
    catalog: Catalog,
    destinations: Mapping[Signal, str | None],
    undeclared: UndeclaredPolicy | None,
    providers: Mapping[Signal, object],
) -> SetupIdentity:
    """Return the identity of a call to `instrument`, which exports through `providers`."""
    return _identify(options, catalog, destinations, undeclared, {"providers": dict(providers)})


def _identify(
    options: CommonOptions,
    catalog: Catalog,
    destinations: Mapping[Signal, str | None],
    undeclared: UndeclaredPolicy | None,
    settings: Mapping[str, object],
) -> SetupIdentity:
    # An explicit list of catalogs excludes other libraries' events on purpose.
    discovers_catalogs = options.catalogs is None
    return SetupIdentity(
        catalog=catalog,
        destinations=destinations,
        discovers_catalogs=discovers_catalogs,
        exports_undeclared=discovers_catalogs if undeclared is None else undeclared == "export",
        undeclared_policy=undeclared,
        metrics=DefinedMetrics(options.metrics),
        settings={
            **settings,
            "disabled_hooks": {*hooks.HOOK_NAMES}
            - {*hooks.enabled_hooks(options.disabled_hooks or ())},
            "attribute_limits": options.attribute_limits,
            "open_span_limits": options.open_span_limits or OpenSpanLimits(),
            "record_exceptions": options.record_exceptions,
            "propagate": options.propagate,
            "baggage": frozenset(
                [options.baggage] if isinstance(options.baggage, str) else options.baggage or ()
            ),
            "variables": [os.environ.get(name, "") for name in _LATE_VARIABLES],
        },
    )


def _comparable_resource(resource: ProcessResource) -> object:
    generated = _GENERATED_ATTRIBUTES - resource.fixed
    return {key: value for key, value in resource.attributes.items() if key not in generated}


def _comparable_sampler(sampler: Sampler, argument: Sampler | str | None) -> object:
    """Return a sampler's description, or the sampler itself if that may omit some settings."""
    if sampler is argument and not _is_builtin_sampler(sampler):
        return sampler
    return type(sampler), sampler.get_description()


def _is_builtin_sampler(sampler: object) -> bool:
    """Return whether a sampler is from the SDK, as are all those that it delegates to."""
    if type(sampler).__module__ != ParentBased.__module__:
        return False
    delegates = [value for value in vars(sampler).values() if isinstance(value, Sampler)]
    return all(map(_is_builtin_sampler, delegates))


def _is_same_destination(one: str | None, other: str | None) -> bool:
    return one == other or (None in {one, other} and EXPLICIT_PROVIDER not in {one, other})


def _equal(one: object, other: object) -> bool:
    try:
        return bool(one == other)
    except Exception:  # noqa: BLE001 - a provider's or sampler's `__eq__` may raise anything
        return False


class _Bridge(Protocol):
    identity: SetupIdentity | None


def find_same[AnyBridge: _Bridge](
    running: Iterable[AnyBridge], wanted: SetupIdentity
) -> AnyBridge | None:
    """Return the bridge whose setup had the same effect, if there is one."""
    for bridge in running:
        if bridge.identity is not None and bridge.identity.is_same(wanted):
            return bridge
    return None


def find_replaced[AnyBridge: _Bridge](
    running: Iterable[AnyBridge], wanted: SetupIdentity
) -> list[AnyBridge]:
    """Return the bridges that would send the same data to the same destination as `wanted`.

    Raises:
        ConfigurationError: One of them also exports data that the new bridge would not.
    """
    replaced = []
    for bridge in running:
        identity = bridge.identity
        if identity is None or not (signals := identity.duplicated_signals(wanted)):
            continue
        if not wanted.covers(identity):
            data = f"{', '.join(sorted(signals))} of {', '.join(identity.shared_sources(wanted))}"
            problem = f"would send the {data} a second time: {bridge!r} already sends them"
            fix = "call shutdown() on that bridge first, or choose other `signals` or `catalogs`"
            raise ConfigurationError([Fault("this bridge", problem, fix)])
        replaced.append(bridge)
    return replaced
