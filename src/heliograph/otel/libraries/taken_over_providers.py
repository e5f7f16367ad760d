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
    """Convert the SDK provider `existing` into `replacement`, and return whether it worked."""
    try:
        _take_over(signal, existing, replacement)
    except AttributeError:  # not an SDK provider, or an SDK version with different internals
        return False
    return True


def _take_over(signal: Signal, existing: Any, replacement: Any) -> None:
    if signal == "metrics":
        _take_over_meters(existing, replacement)
    elif signal == "traces":
        given, shut_down = existing._tracers, existing._active_span_processor.shutdown
        for scope, tracer in given.items():
            _replace_in_place(tracer, replacement.get_tracer(*_scope_arguments(scope)))
            replacement.given.add(tracer)
        _replace_in_place(existing, replacement)
        _run_with_timeout(shut_down)
    else:
        given, shut_down = existing._active_loggers, existing._multi_log_record_processor.shutdown
        for logger in list(given):
            _replace_in_place(
                logger, replacement.get_logger(*_scope_arguments(logger._instrumentation_scope))
            )
        _replace_in_place(existing, replacement)
        _run_with_timeout(shut_down)


def _take_over_meters(existing: Any, replacement: Any) -> None:
    """Attach existing instruments to our reader, because they keep their measurement consumer."""
    readers, meters = existing._metric_readers, existing._meters
    consumer = existing._measurement_consumer
    existing.__class__ = type(replacement)
    existing.renew_lock()  # the SDK's non-reentrant lock would deadlock the bridge's shutdown
    existing.instruments = replacement.instruments
    existing._metric_readers = ()
    for scope, meter in meters.copy().items():
        existing.get_meter(*_scope_arguments(scope))
        for instrument in meter._instrument_id_instrument.copy().values():
            existing.instruments.add(instrument)

    def shut_down() -> None:
        for each in readers:
            each.shutdown()  # must come first, because it collects one last time
            consumer.remove_metric_reader(each)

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
