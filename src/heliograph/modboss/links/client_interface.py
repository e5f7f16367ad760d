# SPDX-License-Identifier: Apache-2.0
"""The `Client` protocol that a link sends requests through, and the Modbus function codes."""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Final, Literal, Protocol, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Sequence

End: TypeAlias = Literal["closed", "ended", "reset", "silence", "corrupt"]
"""The reason why a connection was closed."""

FUNCTIONS: Final[dict[int, str]] = {
    1: "read_coils",
    2: "read_discrete_inputs",
    3: "read_holding_registers",
    4: "read_input_registers",
    5: "write_coil",
    6: "write_register",
    15: "write_coils",
    16: "write_registers",
    22: "mask_write_register",
    43: "read_identification",
}
"""The name of the client method for each function code."""
OBJECTS: Final = {
    1: "coil",
    2: "discrete_input",
    3: "holding_register",
    4: "input_register",
    5: "coil",
    6: "holding_register",
    15: "coil",
    16: "holding_register",
    22: "holding_register",
}
"""The object type that each data access function code reads or writes."""


class Client(Protocol):
    """A Modbus client that a link can use: eight coroutine methods, one per function code.

    Addresses are zero-based protocol addresses. The client must already be connected, or connect
    automatically. When a request fails, the method raises `DeviceError`, preferably one of the
    subclasses in `heliograph.modboss`.

    An optional ninth method, `mask_write_register(address, (and_mask, or_mask), device_id)`, is
    used if present.
    """

    @abstractmethod
    async def read_coils(self, address: int, count: int, device_id: int, /) -> Sequence[int]:
        """Read coils, function 1."""

    @abstractmethod
    async def read_discrete_inputs(
        self, address: int, count: int, device_id: int, /
    ) -> Sequence[int]:
        """Read discrete inputs, function 2."""

    @abstractmethod
    async def read_holding_registers(
        self, address: int, count: int, device_id: int, /
    ) -> Sequence[int]:
        """Read holding registers, function 3."""

    @abstractmethod
    async def read_input_registers(
        self, address: int, count: int, device_id: int, /
    ) -> Sequence[int]:
        """Read input registers, function 4."""

    @abstractmethod
    async def write_coil(self, address: int, value: int, device_id: int, /) -> object:
        """Write one coil, function 5."""

    @abstractmethod
    async def write_register(self, address: int, value: int, device_id: int, /) -> object:
        """Write one holding register, function 6."""

    @abstractmethod
    async def write_coils(self, address: int, values: Sequence[int], device_id: int, /) -> object:
        """Write coils, function 15."""

    @abstractmethod
    async def write_registers(
        self, address: int, values: Sequence[int], device_id: int, /
    ) -> object:
        """Write holding registers, function 16."""
