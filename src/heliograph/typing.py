# SPDX-License-Identifier: Apache-2.0
"""Types for annotations: what a handler and an observer look like, and what may follow a failure.

The core itself imports this module for type checkers only, since `typing` is slow to import.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeAlias

if TYPE_CHECKING:
    from heliograph._core.active_span import ActiveSpan

__all__ = ["Execute", "Handler", "Observer", "OnFailure", "OpenSpan"]

# The two mappings are Any, so that a handler can name the typed dictionaries of one event, as
# generated modules define them.
Handler: TypeAlias = Callable[[str, Any, Any, Any], object]
"""`handler(event, measurements, metadata, config)`; what it returns is ignored."""

Observer: TypeAlias = Callable[[str, Any, Any], object]
"""`observer(event, measurements, metadata)`; what it returns is ignored."""

OnFailure: TypeAlias = Literal["detach", "keep", "quarantine"]
"""What follows when a handler raises; see `heliograph.attach`."""

# Editors show the docstrings of these calls for `heliograph.execute` and `heliograph.span`.


class Execute(Protocol):
    """The type of `heliograph.execute`."""

    def __call__(
        self, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any] = ...
    ) -> None:
        """Execute an event: call every handler that is attached to its name, in this thread.

            heliograph.execute("shop.order.placed", {"count": 1}, {"order_id": "A-17"})

        An exception in a handler never reaches the caller. Only cancellation, `KeyboardInterrupt`,
        `SystemExit` and `GeneratorExit` do.

        Args:
            event: The event's name. It is not checked: without handlers an event costs one look-up.
            measurements: Numbers, by name. Handlers must not change them.
            metadata: Whatever else is known, by name. Handlers must not change it.
        """


class OpenSpan(Protocol):
    """The type of `heliograph.span`."""

    def __call__(self, prefix: str, metadata: Mapping[str, Any] = ...) -> ActiveSpan[Any, Any]:
        """Open a span around an operation, with `with` or `async with`.

            with heliograph.span("shop.checkout", {"order_id": "A-17"}) as checkout:
                checkout.measurements["lines"] = 7

        Executes `shop.checkout.start`, then `shop.checkout.stop`, or `shop.checkout.exception` if
        the body raises; the exception goes on. The body may fill the `measurements` and `metadata`
        of the event at the end.

        Args:
            prefix: The first part of the three events' names.
            metadata: What all three carry; don't change it while the span is open. A
                `telemetry_span_context` in it is used in place of a fresh one.

        Raises:
            EventNameError: The prefix is malformed.
        """
