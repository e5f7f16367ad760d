# SPDX-License-Identifier: Apache-2.0
"""A Modbus client that reads and writes values by name and emits an event for every operation.

`heliograph.modboss.events` contains the typed event handles generated from `catalogs/modboss.yaml`.
"""

from __future__ import annotations

from heliograph._util.components import use_component as _use_component
lazy from heliograph.modboss._device import AsyncDevice, Device
lazy from heliograph.modboss._engine.refusals import Refusal, Refusals
lazy from heliograph.modboss._engine.retrying import DEFAULT_RETRY, RetryPolicy, is_transient
lazy from heliograph.modboss._link import Link
lazy from heliograph.modboss._links.client_interface import Client
lazy from heliograph.modboss._links.unit import Unit
lazy from heliograph.modboss._object_types import Mode, ObjectType
lazy from heliograph.modboss._operations import aread, awrite, encode, read, write
lazy from heliograph.modboss._polling import PollGroup, Polling, Update
lazy from heliograph.modboss._schemas.device_values import Reading
lazy from heliograph.modboss._schemas.impossible_values import Ignore
lazy from heliograph.modboss._schemas.mapping import Mapping
lazy from heliograph.modboss._schemas.schema import Schema
lazy from heliograph.modboss._schemas.settings import Connection
lazy from heliograph.modboss._transports import (
    RtuOverTcp,
    Serial,
    Tcp,
    Tls,
    Transport,
    Udp,
    transport_from_url,
)

# The imports are lazy because every pytest run loads this package's plugin.
lazy from heliograph.modboss.codecs._base import Metadata
lazy from heliograph.modboss.errors import (
    BadValueError,
    BatchTooLargeError,
    CodecError,
    CodecInputError,
    DecodeError,
    DeviceError,
    DuplicateNamesError,
    EncodeError,
    Fault,
    ImpossibleValueError,
    MappingValueError,
    ModbossError,
    NotReadableError,
    NotWritableError,
    OptionError,
    RefusedError,
    SchemaError,
    UndecodedError,
    UnknownNamesError,
    VerifyError,
    WrongCountError,
)
lazy from heliograph.modboss.faults import (
    AcknowledgedError,
    CorruptReplyError,
    DesyncError,
    DeviceBusyError,
    DeviceFailureError,
    ExceptionReplyError,
    GatewayPathError,
    GatewayTargetError,
    IllegalDataAddressError,
    IllegalDataValueError,
    IllegalFunctionError,
    LinkClosedError,
    LinkError,
    LinkLostError,
    MemoryParityError,
    NegativeAcknowledgeError,
    ReplyTimeoutError,
    UnreachableError,
    WriteMismatchError,
)
lazy from heliograph.modboss.fields import (
    Field,
    coil,
    discrete_input,
    holding_register,
    input_register,
)

_use_component("modboss")

__all__ = [
    "DEFAULT_RETRY",
    "AcknowledgedError",
    "AsyncDevice",
    "BadValueError",
    "BatchTooLargeError",
    "Client",
    "CodecError",
    "CodecInputError",
    "Connection",
    "CorruptReplyError",
    "DecodeError",
    "DesyncError",
    "Device",
    "DeviceBusyError",
    "DeviceError",
    "DeviceFailureError",
    "DuplicateNamesError",
    "EncodeError",
    "ExceptionReplyError",
    "Fault",
    "Field",
    "GatewayPathError",
    "GatewayTargetError",
    "Ignore",
    "IllegalDataAddressError",
    "IllegalDataValueError",
    "IllegalFunctionError",
    "ImpossibleValueError",
    "Link",
    "LinkClosedError",
    "LinkError",
    "LinkLostError",
    "Mapping",
    "MappingValueError",
    "MemoryParityError",
    "Metadata",
    "ModbossError",
    "Mode",
    "NegativeAcknowledgeError",
    "NotReadableError",
    "NotWritableError",
    "ObjectType",
    "OptionError",
    "PollGroup",
    "Polling",
    "Reading",
    "Refusal",
    "Refusals",
    "RefusedError",
    "ReplyTimeoutError",
    "RetryPolicy",
    "RtuOverTcp",
    "Schema",
    "SchemaError",
    "Serial",
    "Tcp",
    "Tls",
    "Transport",
    "Udp",
    "UndecodedError",
    "Unit",
    "UnknownNamesError",
    "UnreachableError",
    "Update",
    "VerifyError",
    "WriteMismatchError",
    "WrongCountError",
    "aread",
    "awrite",
    "coil",
    "discrete_input",
    "encode",
    "holding_register",
    "input_register",
    "is_transient",
    "read",
    "transport_from_url",
    "write",
]
