# SPDX-License-Identifier: Apache-2.0
"""A virtual device's request log entries, and the function codes that access data."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from heliograph._util.public_classes import set_module
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss.virtual._injected_faults import InjectedFault


class Function(NamedTuple):
    """What a function code does."""

    object_type: ObjectType
    writes: bool
    label: str


FUNCTIONS: Final = frozendict(
    {
        1: Function("coil", False, "read coils"),
        2: Function("discrete_input", False, "read discrete inputs"),
        3: Function("holding_register", False, "read holding registers"),
        4: Function("input_register", False, "read input registers"),
        5: Function("coil", True, "write single coil"),
        6: Function("holding_register", True, "write single register"),
        15: Function("coil", True, "write multiple coils"),
        16: Function("holding_register", True, "write multiple registers"),
        22: Function("holding_register", True, "mask write register"),
        23: Function("holding_register", True, "read/write multiple registers"),
    }
)
"""The data access function codes (Modbus Application Protocol 1.1b3, section 6)."""


# The default log size: more than a test inspects, but bounded for long-running simulators.
DEFAULT_LOG_SIZE: Final = 10_000


@set_module("heliograph.modboss.virtual")
@dataclass(frozen=True, slots=True)
class Request:
    """A request received by a virtual device."""

    number: int
    """The one-based sequence number on this device."""
    unit: int
    function: int
    """The function code."""
    object_type: ObjectType | None
    """None for function codes that don't access data, such as Diagnostics."""
    address: int
    count: int
    values: tuple[int, ...] | None
    """The values to write (one per address), the two masks of a mask write, or None for a read."""
    at: float
    """The arrival time in seconds since the device started serving, on the device's clock."""
    faults: tuple[InjectedFault, ...]
    """The injected faults."""
    refused: int | None
    """The exception code of the response, or None for a normal response."""

    def __str__(self) -> str:
        function = FUNCTIONS.get(self.function)
        label = function.label if function is not None else f"function {self.function}"
        end = self.address + self.count - 1
        where = str(self.address) if end <= self.address else f"{self.address} to {end}"
        text = f"#{self.number} unit {self.unit}: {label} {where}"
        if self.values is not None:
            text += f" = {list(self.values)}"
        if self.faults:
            text += f" [{', '.join(map(str, self.faults))}]"
        return text if self.refused is None else f"{text} refused with {self.refused}"
