# SPDX-License-Identifier: Apache-2.0
"""The catalogs that standalone modules bring along, for whatever exports their events."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import Any, Final

declared: Final[dict[str, Mapping[str, Any]]] = {}
"""Name -> what the module says of its catalog."""

learners: Final[list[Callable[[Mapping[str, Any]], None]]] = []
"""Functions that are called with each catalog that is declared later."""


bridges: Final[list[object]] = []
"""What exports events to OpenTelemetry now."""


def declare(catalog: Mapping[str, Any]) -> Sequence[object]:
    """Take the catalog of a module that `heliograph catalog python --standalone` generated.

    Such a module calls this before its first event, so that an application can export its events
    without a copy of the catalog.

    Args:
        catalog: The module's data.

    Returns:
        What exports events to OpenTelemetry at any time. While it is empty, the module exports by
        itself, also if there are handlers.
    """
    first = declared.setdefault(catalog["catalog"], catalog)
    # Also for a second copy of the module: it must not emit while another thread is still here.
    for learn in tuple(learners):
        learn(first)
    return bridges


def is_of_module(event: str) -> bool:
    """Return whether such a module emits an event."""
    span = event.rpartition(".")[0]
    return any(event in each["events"] or span in each["spans"] for each in [*declared.values()])
