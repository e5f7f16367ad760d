# SPDX-License-Identifier: Apache-2.0
"""Take over the providers that `opentelemetry-instrument` created before the application started.

A global provider can only be set once, and the launcher's instrumentations keep the tracers and
loggers that they got from it. The existing objects are therefore converted in place, by replacing
their class and state. The launcher's export pipeline is shut down.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, Final

from heliograph.otel.metrics import forget

if TYPE_CHECKING:
    from collections.abc import Callable

    from heliograph.otel.settings.configuration import Signal

_SHUTDOWN_TIMEOUT_S: Final = 2.0
"""How long startup waits for the launcher's exporters to flush."""


def take_over(signal: Signal, existing: Any, replacement: Any) -> bool:
    """Convert the SDK provider `existing` into `replacement`, and return whether it worked.

    The SDK's private attributes are all read before anything is changed, so that the provider
    keeps working if one of them was renamed. The caller then logs a warning.
    """
    try:
        if signal == "metrics":
            _take_over_meters(existing, replacement)
        elif signal == "traces":
            _take_over_tracers(existing, replacement)
        else:
            _take_over_loggers(existing, replacement)
    except (AttributeError, TypeError):  # not an SDK provider, or one with different internals
        return False
    return True


def _take_over_tracers(existing: Any, replacement: Any) -> None:
    shut_down = existing._active_span_processor.shutdown
    tracers = [(each, _scope_arguments(scope)) for scope, each in existing._tracers.copy().items()]
    for tracer, scope in tracers:
        _replace_in_place(tracer, replacement.get_tracer(*scope))
        replacement.given.add(tracer)
    _replace_in_place(existing, replacement)
    _run_with_timeout(shut_down)


def _take_over_loggers(existing: Any, replacement: Any) -> None:
    shut_down = existing._multi_log_record_processor.shutdown
    loggers = [
        (each, _scope_arguments(each._instrumentation_scope))
        for each in list(existing._active_loggers)
    ]
    for logger, scope in loggers:
        _replace_in_place(logger, replacement.get_logger(*scope))
    _replace_in_place(existing, replacement)
    _run_with_timeout(shut_down)


def _take_over_meters(existing: Any, replacement: Any) -> None:
    """Attach existing instruments to our reader, because they keep their measurement consumer."""
    readers = existing._metric_readers
    remove_reader = existing._measurement_consumer.remove_metric_reader
    meters = [
        (_scope_arguments(scope), list(meter._instrument_id_instrument.values()))
        for scope, meter in existing._meters.copy().items()
    ]
    existing.__class__ = type(replacement)
    existing.renew_lock()  # the SDK's non-reentrant lock would deadlock the bridge's shutdown
    existing.instruments = replacement.instruments
    existing._metric_readers = ()
    for scope, instruments in meters:
        existing.get_meter(*scope)
        for instrument in instruments:
            existing.instruments.add(instrument)

    def shut_down() -> None:
        for each in readers:
            each.shutdown()  # must come first, because it collects one last time
            remove_reader(each)

    _run_with_timeout(shut_down)
    forget(existing)  # otherwise, event metrics recorded there would be exported twice


def _scope_arguments(scope: Any) -> tuple[Any, ...]:
    return scope.name, scope.version, scope.schema_url, scope.attributes


def _replace_in_place(old: Any, new: Any) -> None:
    old.__class__ = type(new)
    vars(old).clear()
    vars(old).update(vars(new))


def _run_with_timeout(shut_down: Callable[[], object]) -> None:
    thread = threading.Thread(target=shut_down, name="heliograph-otel-launcher", daemon=True)
    thread.start()
    thread.join(_SHUTDOWN_TIMEOUT_S)
