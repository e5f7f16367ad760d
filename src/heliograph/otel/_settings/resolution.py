# SPDX-License-Identifier: Apache-2.0
"""Resolves a call of `configure` or `instrument`, without starting anything.

Everything that a call depends on comes together here: its arguments, the environment, the distro,
the disabled hooks and the catalogs. The only side effect is that the sensitive fields of the loaded
catalogs are redacted from then on.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from heliograph import default
from heliograph._core.declared_catalogs import bridges, declared
from heliograph._util.components import METRIC_NAMESPACES
from heliograph.catalog import Catalog
from heliograph.catalog._find import discover_catalogs
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.catalog.errors import CatalogError
from heliograph.otel._process import hooks
from heliograph.otel._process.bridge_registry import registry
from heliograph.otel._settings.catalogs import select_catalogs
from heliograph.otel._settings.configuration import (
    SIGNALS,
    CommonOptions,
    InstrumentOptions,
    Options,
    Settings,
    Signal,
    check_common_options,
    check_signals,
    resolve_settings,
    resolve_undeclared,
)
from heliograph.otel._settings.defined_metrics import DefinedMetrics
from heliograph.otel._settings.forgettable_catalogs import reject_forgettable_catalogs
from heliograph.otel._settings.propagation import PROPAGATORS_ERROR
from heliograph.otel._settings.repeated_setup import (
    EXPLICIT_PROVIDER,
    SetupIdentity,
    identify_pipeline_setup,
    identify_provider_setup,
)
from heliograph.otel._settings.variable_parsing import PROVIDER_KINDS, Environment, global_provider
from heliograph.otel.errors import ConfigurationError, Fault


class PipelineSetup(NamedTuple):
    """A resolved call of `configure`."""

    options: Options
    identity: SetupIdentity
    settings: Settings


class ProviderSetup(NamedTuple):
    """A resolved call of `instrument`."""

    options: InstrumentOptions
    identity: SetupIdentity
    providers: Mapping[Signal, Any]


def resolve_common_options[Options: CommonOptions](options: Options) -> Options:
    """Return the options with the disabled hooks resolved. The other functions expect these."""
    catalogs = options.catalogs
    if isinstance(catalogs, Iterator):  # spawned children read them again
        catalogs = list(catalogs)
    return replace(
        options,
        catalogs=catalogs,
        metrics=DefinedMetrics(options.metrics) if options.metrics else (),
        disabled_hooks=_disabled_hooks(options.disabled_hooks),
    )


def _may_defer_components(options: CommonOptions) -> bool:
    """Return whether the built-in catalogs can wait until their components are imported."""
    if bridges:  # see `Bridge.attach`
        return False
    # Only a loaded catalog can be checked for clashes with the metrics in code.
    return not any(metric.name.lower().startswith(METRIC_NAMESPACES) for metric in options.metrics)


def _reject_metric_clashes(options: CommonOptions, catalog: Catalog) -> None:
    """Raise `ConfigurationError` if a catalog declares one of the metrics that are in code."""
    if not options.metrics:
        return
    defined = DefinedMetrics(options.metrics)
    clashes = {
        metric.name: metric.catalog
        for metric in catalog.metrics.values()
        if defined.clashes(metric.name, metric.unit, otel_instrument(metric))
    }
    if options.catalogs is None:  # the bridge is going to add the generated modules
        names = {definition.name for definition in defined}
        for module, data in declared.copy().items():
            clashes |= dict.fromkeys(names.intersection(data["metrics"]), module)
    if clashes:
        fix = "rename the definition, or remove one of the two"
        problems = [f"repeats {name} of the catalog {clashes[name]!r}" for name in clashes]
        raise ConfigurationError([Fault("metrics", problem, fix) for problem in problems])


def _check_discovered_catalogs(options: CommonOptions, catalog: Catalog) -> None:
    """Check the catalogs that protect exported fields, except those that `catalogs=` names."""
    # A `Catalog` may be the result of `load()`, which discovers its documents.
    is_named = not (options.catalogs is None or isinstance(options.catalogs, Catalog))
    documents = [] if is_named else [*catalog.documents]
    if options.catalogs is not None and options.undeclared == "export":
        selected = {document.name for document in catalog.documents}
        documents += [other for other in discover_catalogs() if other.name not in selected]
    reject_forgettable_catalogs(documents)


def _disabled_hooks(argument: Any) -> Collection[str]:
    env = Environment()
    valid = (*hooks.HOOK_NAMES, hooks.ALL_HOOKS)
    choices = f"any of {', '.join(valid)}"
    if unknown := [name for name in hooks.disabled_by_environment() if name not in valid]:
        problem = f"lists unknown hooks: {', '.join(unknown)}"
        env.fault(hooks.DISABLED_HOOKS_ENV_VAR, problem, f"use {choices}")
    names = registry.hooks.disabled if argument is None else argument
    if isinstance(names, str):
        names = [names] if names == hooks.ALL_HOOKS else None
    if not isinstance(names, Collection) or any(name not in valid for name in names):
        env.fault("disabled_hooks", f"is {argument!r}", f"pass a collection with {choices}")
    env.report_errors("the unknown names are ignored and the valid ones still apply")
    return tuple(names or ())


def resolve_pipeline_setup(options: Options) -> PipelineSetup:
    """Resolve a call of `configure`."""
    if registry.has_distro and options.dispatcher is default():
        options = replace(options, auto_instrument=True)
    settings = resolve_settings(options)
    # A worker needs every metric's definition to filter the series of the other workers.
    defer = settings.multiprocess_dir is None and _may_defer_components(options)
    try:
        catalog = select_catalogs(options.catalogs, defer=defer)
    except CatalogError:
        if not settings.disabled:  # `heliograph catalog draft` runs programs without their catalogs
            raise
        catalog = Catalog([])
    if settings.disabled:  # the arguments are not validated, so they can't be compared
        return PipelineSetup(
            options, identify_pipeline_setup(Options(), settings, catalog), settings
        )
    _check_discovered_catalogs(options, catalog)
    _reject_metric_clashes(options, catalog)
    return PipelineSetup(options, identify_pipeline_setup(options, settings, catalog), settings)


def resolve_provider_setup(options: InstrumentOptions) -> ProviderSetup:
    """Resolve a call of `instrument`."""
    env = Environment()
    check_common_options(options, env)
    check_signals(options.signals, env)
    if env.faults:
        raise ConfigurationError(env.faults)  # the remaining checks rely on the types
    if PROPAGATORS_ERROR is not None:
        env.faults.append(PROPAGATORS_ERROR)
    env.check_own_variables()
    undeclared_policy = resolve_undeclared(options.undeclared, env)
    explicit_providers = {
        "logs": options.logger_provider,
        "traces": options.tracer_provider,
        "metrics": options.meter_provider,
    }
    providers: dict[Signal, Any] = {}
    targets: dict[Signal, str | None] = {}
    for signal in SIGNALS:
        if signal in options.signals:
            registered = global_provider(signal)
            provider = providers[signal] = explicit_providers[signal] or registered
            targets[signal] = None if provider is registered else EXPLICIT_PROVIDER
            if provider is None:
                name = f"OTEL_PYTHON_{PROVIDER_KINDS[signal].upper()}_PROVIDER"
                problem = f"is {env.text(name)!r}, which can't be loaded"
                env.fault(name, problem, "install the package that has it, or unset it", [signal])
    for signal in env.report_errors():
        del providers[signal], targets[signal]
    catalog = select_catalogs(options.catalogs, defer=_may_defer_components(options))
    if not env.flag("OTEL_SDK_DISABLED"):
        _check_discovered_catalogs(options, catalog)
    _reject_metric_clashes(options, catalog)
    identity = identify_provider_setup(options, catalog, targets, undeclared_policy, providers)
    return ProviderSetup(options, identity, providers)
