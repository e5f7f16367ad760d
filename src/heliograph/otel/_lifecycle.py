# SPDX-License-Identifier: Apache-2.0
"""Starts, reuses and replaces bridges, in three steps.

1.  Resolve the call; see `_settings.resolution`.
2.  Compare it with the running bridges, and build the new bridge's components.
3.  Change the process: install the hooks, and swap the new bridge in; see `Bridge.attach`.

Only the first two steps reject a call, so a rejected call changes no bridge or hook.
"""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from heliograph import default
from heliograph._core.context import BINDINGS_VARIABLE
from heliograph._util.launcher import launcher_providers
from heliograph._util.thread_inheritance import reset_in_new_threads
from heliograph.catalog import Catalog
from heliograph.otel._auto_instrumentation.log_fields import set_format
from heliograph.otel._auto_instrumentation.missing_instrumentations import warn_missing_packages
from heliograph.otel._backends.backend import Backend
from heliograph.otel._backends.provider_backend import ProviderBackend
from heliograph.otel._bridge import Bridge, bridges_of, check_timeout
from heliograph.otel._bridge_parts import BridgeParts
from heliograph.otel._buffer_directories import separate_disk_buffer, with_separated_disk_buffer
from heliograph.otel._process import hooks
from heliograph.otel._process.bridge_registry import registry
from heliograph.otel._process.exits import EXIT_TIMEOUT
from heliograph.otel._process.spawn import pass_settings_to_children
from heliograph.otel._recording.current_span import CURRENT_CONTEXT
from heliograph.otel._settings.configuration import (
    SIGNALS,
    CommonOptions,
    InstrumentOptions,
    Options,
    Settings,
)
from heliograph.otel._settings.propagation import set_global_propagators
from heliograph.otel._settings.repeated_setup import (
    EXPLICIT_PROVIDER,
    SetupIdentity,
    find_replaced,
    find_same,
)
from heliograph.otel._settings.resolution import (
    PipelineSetup,
    ProviderSetup,
    resolve_common_options,
    resolve_pipeline_setup,
    resolve_provider_setup,
)
from heliograph.otel._settings.unsupported_variables import warn_unsupported_variable
from heliograph.otel.errors import ConfigurationError, Fault
lazy from heliograph.otel._auto_instrumentation.framework_scopes import scope_frameworks
lazy from heliograph.otel._auto_instrumentation.instrumentations import instrument_installed
lazy from heliograph.otel._backends.pipeline_backend import PipelineBackend

_log: Final = logging.getLogger("heliograph.otel")


class _Plan(NamedTuple):
    """The running bridge that a call returns, or else those that its new bridge replaces."""

    reused: Bridge | None = None
    replaced: Sequence[Bridge] = ()


def start_pipeline(options: Options) -> Bridge:
    """Run `configure`. Spawned child processes call this too."""
    return _run_exclusively(_configure, options)


def start_with_providers(options: InstrumentOptions) -> Bridge:
    """Run `instrument`."""
    return _run_exclusively(_instrument, options)


def _run_exclusively[Options: CommonOptions](
    start: Callable[[Options], Bridge], options: Options
) -> Bridge:
    """Call `start` under the setup lock, and return a no-op bridge if no thread can be started.

    That happens in `atexit` handlers and at the system's thread limit, and it must not crash the
    application.
    """
    try:
        with registry.setup_lock:
            options = resolve_common_options(options)
            bridge = start(options)
            reset_in_new_threads(BINDINGS_VARIABLE, CURRENT_CONTEXT)
            return bridge
    except RuntimeError as failure:
        if type(failure) is not RuntimeError:
            raise  # subclasses such as RecursionError are unrelated to starting threads
        is_running = bool(bridges_of(options.dispatcher))
        outcome = "The new settings are not applied" if is_running else "Nothing is exported"
        _log.error("%s: %s", outcome, failure)
        return Bridge(Catalog([]), default(), disabled=True)


def _configure(options: Options) -> Bridge:
    check_timeout(options.exit_timeout, "exit_timeout")
    setup = resolve_pipeline_setup(options)
    bridge = _apply_pipeline(setup, _compare(setup))
    bridge.launched = False
    return bridge


def _instrument(options: InstrumentOptions) -> Bridge:
    setup = resolve_provider_setup(options)
    hosts = [bridge for bridge in bridges_of(options.dispatcher) if bridge.made(setup.providers)]
    if any(host.launched for host in hosts):
        return _instrument_under_distro(setup)
    for host in hosts:
        if _already_exports(host, setup):
            return host
    return _apply_providers(setup, _compare(setup))


def _instrument_under_distro(setup: ProviderSetup) -> Bridge:
    """Apply the arguments to the distro's bridge, and start another for the passed providers."""
    options = setup.options
    common = {
        field.name: getattr(options, field.name) for field in dataclasses.fields(CommonOptions)
    }
    distro = resolve_pipeline_setup(Options(auto_instrument=True, **common))
    distro_plan = _compare(distro)
    targets = setup.identity.destinations
    bridge = None
    if signals := [signal for signal in targets if targets[signal] == EXPLICIT_PROVIDER]:
        explicit = resolve_provider_setup(dataclasses.replace(options, signals=signals))
        bridge = _apply_providers(explicit, _compare(explicit))
    if set(options.signals) != set(SIGNALS):
        _log.warning(
            "instrument() ignores signals for the global providers, because "
            "OTEL_PYTHON_DISTRO=heliograph exports all of them. Use variables such as "
            "OTEL_LOGS_EXPORTER=none instead"
        )
    distro_bridge = _apply_pipeline(distro, distro_plan)
    distro_bridge.launched = True
    return bridge or distro_bridge


# -- Comparing -------------------------------------------------------------------------------------


def _compare(setup: PipelineSetup | ProviderSetup) -> _Plan:
    """Decide what a call does to the running bridges, or raise `ConfigurationError`."""
    running = bridges_of(setup.options.dispatcher)
    if (same := find_same(running, setup.identity)) is not None:
        return _Plan(reused=same)
    # The settings in the code replace those of `opentelemetry-instrument`, whatever they export.
    overrides = isinstance(setup, PipelineSetup) or None in setup.identity.destinations.values()
    launched = [bridge for bridge in running if bridge.launched and overrides]
    others = [bridge for bridge in running if bridge not in launched]
    return _Plan(replaced=[*launched, *find_replaced(others, setup.identity)])


def _already_exports(host: Bridge, setup: ProviderSetup) -> bool:
    """Return whether the bridge behind the global providers exports the events of a call.

    Raises:
        ConfigurationError: It exports only some of them.
    """
    assert host.identity is not None, "only `configure` connects a bridge to the providers"
    connected = host.made(setup.providers)
    shared = set(host.identity.duplicated_signals(setup.identity)).intersection(connected)
    if not shared:
        return False
    if len(connected) < len(setup.providers) or not host.identity.covers(setup.identity):
        problem = f"would send {', '.join(sorted(shared))} that {host!r} already sends"
        raise ConfigurationError(
            [Fault("this bridge", problem, "omit those `signals` or `catalogs`")]
        )
    if ignored := _ignored_arguments(setup, host.identity):
        _log.warning(
            "instrument() ignores %s, because %r already exports through the global providers. "
            "Pass these arguments to configure() instead",
            ", ".join(ignored),
            host,
        )
    return True


def _ignored_arguments(setup: ProviderSetup, running: SetupIdentity) -> list[str]:
    """Return the arguments that were passed, and whose effect differs from a running bridge's."""
    defaults = InstrumentOptions(disabled_hooks=registry.hooks.disabled)
    return [
        name
        for name in setup.identity.differences(running)
        if getattr(setup.options, name, None) != getattr(defaults, name, None)
    ]


def _separate_directories(setup: PipelineSetup, replaced: Sequence[Bridge]) -> Settings:
    """Return the settings without the directories that the remaining bridges can't share."""
    remaining = [
        bridge
        for bridge in registry.running()
        if isinstance(bridge, Bridge) and bridge not in replaced
    ]
    settings = separate_disk_buffer(setup.settings, remaining, replaced)
    directory = settings.multiprocess_dir
    would_count_twice = directory is not None and any(
        bridge.is_of(setup.options.dispatcher)
        and bridge.shares_metrics_in(directory)
        and bridge.identity is not None
        # Unlike its identity, a bridge's catalog includes the modules that it has added.
        and bridge.identity._replace(catalog=bridge.catalog).shared_sources(setup.identity)
        for bridge in remaining
    )
    if not would_count_twice:
        return settings
    _log.warning(
        "Another bridge already counts the same events in %s, so this one exports the metrics "
        "of each process separately. To aggregate them, pass it a different multiprocess_dir",
        directory,
    )
    return settings._replace(multiprocess_dir=None)


# -- Changing the process --------------------------------------------------------------------------


def _apply_providers(setup: ProviderSetup, plan: _Plan) -> Bridge:
    if plan.reused is not None:
        return _reuse(plan.reused, setup.options)
    return _start(ProviderBackend.from_setup(setup), setup, plan.replaced)


def _apply_pipeline(setup: PipelineSetup, plan: _Plan) -> Bridge:
    options, identity, settings = setup
    if settings.disabled:
        return _start_disabled(setup)
    for name in settings.unsupported_variables:
        warn_unsupported_variable(name)
    if plan.reused is not None:
        bridge = _reuse(plan.reused, options)
    else:
        backend = PipelineBackend(
            identity.catalog,
            _separate_directories(setup, plan.replaced),
            options,
            [previous.backend for previous in plan.replaced],
        )
        if settings.propagators and options.propagate:
            set_global_propagators(settings.propagators)
        bridge = _start(backend, setup, plan.replaced, options.exit_timeout)
        if settings.auto_instrument:
            _instrument_libraries(settings)
    # Even for a reused bridge, whose call may have relied on variables that are no longer set.
    _pass_options_to_children(bridge, options)
    return bridge


def _start_disabled(setup: PipelineSetup) -> Bridge:
    """Only propagate the context, which the specification exempts from `OTEL_SDK_DISABLED`."""
    options, identity, settings = setup
    bridge = Bridge(
        identity.catalog,
        options.dispatcher,
        disabled=True,
        exit_timeout=options.exit_timeout,
        parts=BridgeParts.from_options(identity.catalog, options),
    )
    if options.propagate:
        if settings.propagators:
            set_global_propagators(settings.propagators)
        bridge.start_propagating()
    if settings.auto_instrument:
        registry.hooks.disabled = options.disabled_hooks or ()
        _instrument_libraries(settings)
    return bridge


def _reuse(bridge: Bridge, options: CommonOptions) -> Bridge:
    registry.hooks.disabled = options.disabled_hooks or ()
    registry.install_hooks()  # the earlier call may not have been in the main thread
    return bridge


def _start(
    backend: Backend,
    setup: PipelineSetup | ProviderSetup,
    replaced: Sequence[Bridge],
    exit_timeout: float = EXIT_TIMEOUT,
) -> Bridge:
    parts = backend.parts
    takes_over = parts.library_export is not None and bool(launcher_providers)
    if takes_over or any(previous.launched for previous in replaced):
        _log.warning(
            "opentelemetry-instrument has set up an export, and the settings in the code "
            "replace its own"
        )
    identity = setup.identity
    for previous in replaced:
        if not previous.launched:
            _log.warning("%r is shut down: a bridge with other settings replaces it", previous)
        defined = () if previous.identity is None else previous.identity.metrics
        if omitted := [metric.name for metric in defined if metric not in identity.metrics]:
            _log.warning("metrics= now omits %s, so its export ends", ", ".join(omitted))
    bridge = Bridge(
        parts.catalog,
        parts.telemetry,
        exit_timeout=exit_timeout,
        identity=identity,
        parts=parts,
        backend=backend,
    )
    learn = bridge.add if identity.is_open_ended else None
    previously_disabled = registry.hooks.disabled
    registry.hooks.disabled = setup.options.disabled_hooks or ()
    try:
        bridge.attach(propagate=setup.options.propagate, learn=learn, replaces=replaced)
    except BaseException:
        registry.hooks.disabled = previously_disabled
        raise
    if takes_over:
        launcher_providers.clear()
    return bridge


def _instrument_libraries(settings: Settings) -> None:
    if settings.disabled:  # `bind` also serves handlers and logs, which are still active
        scope_frameworks()
        return
    if hooks.is_enabled("instrumentations"):
        instrument_installed(transport_spans=settings.transport_spans)
        warn_missing_packages()
    scope_frameworks()
    set_format()


def _pass_options_to_children(bridge: Bridge, options: Options) -> None:
    if options.telemetry is not None:
        return
    options = with_separated_disk_buffer(options, bridge)
    pass_settings_to_children(bridge.number, partial(start_pipeline, options))
