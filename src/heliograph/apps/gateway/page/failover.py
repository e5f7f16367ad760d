# SPDX-License-Identifier: Apache-2.0
"""What an open page keeps of a device that changes its gateway: the new one begins with nothing."""

from __future__ import annotations

from typing import Any


def continued(before: dict[str, Any] | None, now: dict[str, Any]) -> dict[str, Any]:
    """Return a device with its last values and its failure, until its new gateway has read it.

    Args:
        before: How the page has shown it last.
        now: How it is described now.
    """
    if before is None or now["state"] == "ok":
        return now
    if before["by"] == now["by"] and "moved" not in before:
        return now
    found = {**now, "moved": True, "values": now["values"] or before["values"]}
    if before["state"] == "failing" and now["state"] != "silent":
        kept = ("since",) if now["state"] == "failing" else ("since", "state", "failure", "refused")
        found |= {key: before[key] for key in kept if key in before}
    return found
