# SPDX-License-Identifier: Apache-2.0
"""Modbus device simulator: real servers built from schemas, with fault injection."""

from __future__ import annotations

from heliograph.modboss.virtual._injected_faults import (
    ApplyAfter,
    Close,
    Corrupt,
    Cut,
    Delay,
    Early,
    FaultPlan,
    Garbage,
    InjectedFault,
    Refuse,
    Reset,
    RevertAfter,
    Round,
    Rule,
    Silence,
    WrongCount,
    WrongTransaction,
    WrongUnit,
)
from heliograph.modboss.virtual._request_log import Request
from heliograph.modboss.virtual._scripted_values import Script, ramp, sine, steps
from heliograph.modboss.virtual._server import VirtualServer
from heliograph.modboss.virtual._virtual_device import VirtualDevice

__all__ = [
    "ApplyAfter",
    "Close",
    "Corrupt",
    "Cut",
    "Delay",
    "Early",
    "FaultPlan",
    "Garbage",
    "InjectedFault",
    "Refuse",
    "Request",
    "Reset",
    "RevertAfter",
    "Round",
    "Rule",
    "Script",
    "Silence",
    "VirtualDevice",
    "VirtualServer",
    "WrongCount",
    "WrongTransaction",
    "WrongUnit",
    "ramp",
    "sine",
    "steps",
]
