# SPDX-License-Identifier: Apache-2.0
"""Takes over the providers that `opentelemetry-instrument` has made before the program began.

OpenTelemetry accepts each global provider once, and the launcher's instrumentations hold on to what
they got from it. So the provider there is becomes another one: it gets that one's class and state,
and so do its tracers and loggers. What the launcher has set up to export them ends.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING, Any, Final

from heliograph.otel.metrics import forget

if TYPE_CHECKING:
    from collections.abc import Callable

    from heliograph.otel.settings.configuration import Signal

_PATIENCE: Final = 2.0
"""Seconds for which the program waits until the launcher's exporters have sent what they have."""


def take_over(signal: Signal, present: Any, made: Any) -> bool:
    """Let a provider of the SDK be another one; return whether it is one of the SDK's."""
    try:
        _take_over(signal, present, made)
    except AttributeError:  # of another package, or of a version that keeps other things in it
        return False
    return True


def _take_over(signal: Signal, present: Any, made: Any) -> None:
    if signal == "metrics":
        _take_meters(present, made)
    elif signal == "traces":
        given, end = present._tracers, present._active_span_processor.shutdown
        for scope, tracer in given.items():
            _become(tracer, made.get_tracer(*_named(scope)))
            made.given.add(tracer)
        _become(present, made)
        _finish(end)
    else:
        given, end = present._active_loggers, present._multi_log_record_processor.shutdown
        for logger in list(given):
            _become(logger, made.get_logger(*_named(logger._instrumentation_scope)))
        _become(present, made)
        _finish(end)


def _take_meters(present: Any, made: Any) -> None:
    """Read the instruments there are by our own reader: they hold on to where they write."""
    readers, meters = present._metric_readers, present._meters
    consumer = present._measurement_consumer
    present.__class__ = type(made)
    present.renew_lock()  # with the SDK's own lock, the bridge's end would wait for itself
    present.instruments = made.instruments
    present._metric_readers = ()
    for scope, meter in meters.copy().items():
        present.get_meter(*_named(scope))
        for instrument in meter._instrument_id_instrument.copy().values():
            present.instruments.add(instrument)

    def end() -> None:
        for each in readers:
            each.shutdown()  # first, since it collects for the last time
            consumer.remove_metric_reader(each)

    _finish(end)
    forget(present)  # or what heliograph has counted there would be exported beside our own numbers


def _named(scope: Any) -> tuple[Any, ...]:
    return scope.name, scope.version, scope.schema_url, scope.attributes


def _become(old: Any, new: Any) -> None:
    old.__class__ = type(new)
    vars(old).clear()
    vars(old).update(vars(new))


def _finish(end: Callable[[], object]) -> None:
    thread = threading.Thread(target=end, name="heliograph-otel-launcher", daemon=True)
    thread.start()
    thread.join(_PATIENCE)
