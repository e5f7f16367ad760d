# SPDX-License-Identifier: Apache-2.0
"""Keep showing a device's last state while it fails over to a gateway that hasn't polled it yet."""

from __future__ import annotations

from typing import Any


def carry_over_state(before: dict[str, Any] | None, now: dict[str, Any]) -> dict[str, Any]:
    """Carry over a moved device's last values and failure until its new gateway has read it.

    Args:
        before: The device as the page last showed it.
        now: The device's current description.
    """
    if before is None or now["state"] == "ok":
        return now
    if before["by"] == now["by"] and "moved" not in before:
        return now
    merged = {**now, "moved": True, "values": now["values"] or before["values"]}
    if before["state"] == "failing" and now["state"] != "silent":
        carried_keys = (
            ("since",) if now["state"] == "failing" else ("since", "state", "failure", "refused")
        )
        merged |= {key: before[key] for key in carried_keys if key in before}
    return merged
