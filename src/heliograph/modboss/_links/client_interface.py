# SPDX-License-Identifier: Apache-2.0
"""The `Client` protocol that a link sends requests through, and its method names."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import Final, Literal, Protocol

from heliograph._util.public_classes import set_module
from heliograph.modboss._links import function_codes as fc

type End = Literal["closed", "ended", "reset", "silence", "corrupt"]
"""The reason why a connection was closed."""

FUNCTIONS: Final[dict[int, str]] = {
    fc.READ_COILS: "read_coils",
    fc.READ_DISCRETE_INPUTS: "read_discrete_inputs",
    fc.READ_HOLDING_REGISTERS: "read_holding_registers",
    fc.READ_INPUT_REGISTERS: "read_input_registers",
    fc.WRITE_SINGLE_COIL: "write_coil",
    fc.WRITE_SINGLE_REGISTER: "write_register",
    fc.WRITE_MULTIPLE_COILS: "write_coils",
    fc.WRITE_MULTIPLE_REGISTERS: "write_registers",
    fc.MASK_WRITE_REGISTER: "mask_write_register",
    fc.READ_DEVICE_IDENTIFICATION: "read_identification",
}
"""The name of the client method for each function code."""
OBJECTS: Final = {
    fc.READ_COILS: "coil",
    fc.READ_DISCRETE_INPUTS: "discrete_input",
    fc.READ_HOLDING_REGISTERS: "holding_register",
    fc.READ_INPUT_REGISTERS: "input_register",
    fc.WRITE_SINGLE_COIL: "coil",
    fc.WRITE_SINGLE_REGISTER: "holding_register",
    fc.WRITE_MULTIPLE_COILS: "coil",
    fc.WRITE_MULTIPLE_REGISTERS: "holding_register",
    fc.MASK_WRITE_REGISTER: "holding_register",
}
"""The object type that each data access function code reads or writes."""


@set_module("heliograph.modboss")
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


class PymodbusClientLike(Protocol):
    """The type of a synchronous or asynchronous pymodbus client.

    It is structural because pymodbus is optional: without it, an imported type would become `Any`.

    The client does its own framing. A repeated RTU or ASCII response therefore goes unnoticed, and
    leaves a synchronous network client one response behind. An echo confirms a single write, unless
    the client has `handle_local_echo=True`. The built-in transports detect both.
    """

    @property
    @abstractmethod
    def comm_params(self) -> object:
        """The connection parameters."""

    @abstractmethod
    def read_coils(self, address: int, /) -> object:
        """Read coils, function 1."""
