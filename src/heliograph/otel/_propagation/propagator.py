# SPDX-License-Identifier: Apache-2.0
"""Context propagation over components' own protocols, using OpenTelemetry's propagators.

Components only know `heliograph.Propagator`, and `heliograph.set_propagator(OtelPropagator())`
installs this implementation. By default, the header formats come from OpenTelemetry's global
propagator, which honors `OTEL_PROPAGATORS`.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, MutableMapping
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final

from opentelemetry.context import Context
from opentelemetry.propagators.textmap import Getter, TextMapPropagator
from opentelemetry.trace import get_current_span

from heliograph import Propagator, Telemetry
from heliograph._util.public_classes import set_module
from heliograph.otel._process.bridge_registry import lifecycle_lock
from heliograph.otel._recording.context_unwinding import ContextBlock
from heliograph.otel._recording.current_span import EMPTY_CONTEXT
from heliograph.otel._settings.propagation import get_global_textmap

_logger: Final = logging.getLogger("heliograph")


class _HeaderGetter(Getter[Any]):
    """Reads headers from the result of `_group_headers`."""

    def get(self, carrier: Any, key: str) -> list[str] | None:
        return _to_strings(carrier.get(key.lower())) or None

    def keys(self, carrier: Any) -> list[str]:
        return list(carrier)


_HEADER_GETTER: Final = _HeaderGetter()

# The keys that hold a message attribute's value in boto3, AWS Lambda and SNS payloads.
_SQS_VALUE_KEYS: Final = ("StringValue", "stringValue", "BinaryValue", "binaryValue", "Value")


def _group_headers(carrier: Any) -> Any:
    """Group a carrier's header values by lowercase name.

    Header names are case-insensitive, and some clients pass them as bytes or repeat them.
    """
    if hasattr(carrier, "get") and not hasattr(carrier, "items"):
        return carrier
    headers: dict[str, list[object]] = {}
    for name, value in carrier.items() if hasattr(carrier, "items") else carrier or ():
        key = name.decode(errors="replace") if isinstance(name, bytes) else name
        if isinstance(key, str):
            headers.setdefault(key.lower(), []).append(value)
    return headers


def _to_strings(value: Any) -> list[str]:
    """Convert a header value, in any of the forms that message queue clients use, to strings."""
    if value is None:
        return []
    if isinstance(value, (bytes, bytearray, memoryview)):
        return [bytes(value).decode(errors="replace")]
    if isinstance(value, Mapping):
        return next((_to_strings(value[key]) for key in _SQS_VALUE_KEYS if value.get(key)), [])
    if isinstance(value, Iterable) and not isinstance(value, str):
        return [text for item in value for text in _to_strings(item)]
    return [str(value)]


@set_module("heliograph.otel")
class OtelPropagator(Propagator):
    """Propagates the current trace context and baggage using OpenTelemetry's propagators."""

    __slots__ = ("_reported", "_textmap")

    def __init__(self, textmap: TextMapPropagator | None = None) -> None:
        """Create a propagator.

        Args:
            textmap: The OpenTelemetry propagator to use. Defaults to the global one, which is
                looked up on each call.
        """
        self._textmap = textmap
        self._reported: set[str] = set()

    def inject(self, carrier: MutableMapping[str, str]) -> None:
        """Write the current trace context to `carrier`. Errors are logged once and not raised."""
        try:
            (self._textmap or get_global_textmap()).inject(carrier)
        except Exception as failure:  # noqa: BLE001 - a third-party propagator may raise anything
            self._report("the trace context could not be injected", failure)

    def _report(self, problem: str, failure: Exception) -> None:
        if problem not in self._reported:  # thousands of messages a second may fail the same way
            self._reported.add(problem)
            _logger.error("%s; this is logged once", problem, exc_info=failure)

    def extract(self, carrier: Any) -> AbstractContextManager[None]:
        """Return a context manager in which the trace context from `carrier` is current."""
        return ContextBlock(partial(self._read, carrier))

    def link(self, carrier: Any) -> None:
        """Add a link from the current span to the span context in `carrier`."""
        other = get_current_span(self._read(carrier, Context())).get_span_context()
        if other.is_valid:
            get_current_span().add_link(other)

    def _read(self, carrier: Any, current: Context) -> Context:
        """Return `current` extended with the carrier's context, or unchanged if that fails."""
        try:
            textmap = self._textmap or get_global_textmap()
            # A custom propagator may return None if it finds no headers.
            return (
                textmap.extract(_group_headers(carrier), current, _HEADER_GETTER) or EMPTY_CONTEXT
            )
        except Exception as failure:  # noqa: BLE001 - a propagator may raise anything
            self._report("a trace context could not be extracted", failure)
            return current


_installed_propagators: Final[dict[int, tuple[OtelPropagator, int]]] = {}


def install_propagator(telemetry: Telemetry) -> bool:
    """Install an `OtelPropagator` on a dispatcher. Return False if it has a custom propagator."""
    with lifecycle_lock:
        installed = _installed_propagators.get(id(telemetry))
        if installed is not None:
            propagator, ref_count = installed
        elif type(telemetry.propagator) is Propagator:
            propagator, ref_count = OtelPropagator(), 0
            telemetry.propagator = propagator
        else:
            return False
        _installed_propagators[id(telemetry)] = (propagator, ref_count + 1)
        return True


def release_propagator(telemetry: Telemetry) -> None:
    """Release the propagator, and uninstall it when the last bridge that uses it has stopped."""
    with lifecycle_lock:
        propagator, ref_count = _installed_propagators.pop(id(telemetry))
        if ref_count > 1:
            _installed_propagators[id(telemetry)] = (propagator, ref_count - 1)
        elif telemetry.propagator is propagator:
            telemetry.propagator = Propagator()
