# SPDX-License-Identifier: Apache-2.0
"""Keep showing a device's last state while it fails over to a gateway that hasn't polled it yet."""

from __future__ import annotations

from heliograph.apps.gateway._page.entries import DeviceEntry, as_stale


def carry_over_state(before: DeviceEntry | None, now: DeviceEntry) -> DeviceEntry:
    """Carry over a moved device's last values and failure until its new gateway has read it.

    Args:
        before: The device as the page last showed it.
        now: The device's current description.
    """
    if before is None or now["state"] == "ok":
        return now
    if before["by"] == now["by"] and "moved" not in before:
        return now
    merged: DeviceEntry = {
        **now,
        "moved": True,
        "values": now["values"] or as_stale(before["values"]),
    }
    if before["state"] != "failing" or now["state"] == "silent":
        return merged
    if "since" in before:
        merged["since"] = before["since"]
    if now["state"] != "failing":
        merged["state"] = "failing"
        if "failure" in before:
            merged["failure"] = before["failure"]
        if "refused" in before:
            merged["refused"] = before["refused"]
    return merged
