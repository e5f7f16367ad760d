# SPDX-License-Identifier: Apache-2.0
"""Make handlers with their first event: programs export many catalogs, and emit few of the events.

To generate the functions of all events would take a quarter of a second at each start.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

    from heliograph.typing import Handler


def deferred(make: Callable[[], Handler]) -> Handler:
    """Return a handler that makes the real one with its first event.

    Two threads may make one each at the same moment, so the real one must keep nothing in itself.
    """
    made: Handler | None = None

    def handle(
        event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any], config: Any
    ) -> None:
        nonlocal made
        if made is None:
            made = make()
        made(event, measurements, metadata, config)

    return handle
