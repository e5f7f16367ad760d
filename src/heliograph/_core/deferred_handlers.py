# SPDX-License-Identifier: Apache-2.0
"""Lazy handlers, which are only built when their first event arrives.

Applications export many catalogs but emit few of their events. Generating a handler for every
event up front would add about a quarter of a second to startup.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from heliograph._core.protocols import Handler


def deferred(build: Callable[[], Handler]) -> Handler:
    """Return a handler that calls `build` on its first event and delegates to the result.

    Racing threads may each call `build`, so the handler that it returns must be stateless.
    """
    handler: Handler | None = None

    def handle(
        event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
    ) -> None:
        nonlocal handler
        if handler is None:
            handler = build()
        handler(event, measurements, metadata, config)

    return handle
