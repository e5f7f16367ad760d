# SPDX-License-Identifier: Apache-2.0
"""A Modbus client that reads and writes values by name and emits an event for every operation.

`heliograph.modboss.events` contains the typed event handles generated from `catalogs/modboss.yaml`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from heliograph.modboss.codecs.base import Metadata
    from heliograph.modboss.device import AsyncDevice, Device, VerifyError
    from heliograph.modboss.engine.refusals import Refusal, Refusals
    from heliograph.modboss.engine.retrying import DEFAULT_RETRY, RetryPolicy, is_transient
    from heliograph.modboss.errors import (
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
        WrongCountError,
    )
    from heliograph.modboss.faults import (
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
    from heliograph.modboss.fields import (
        Field,
        coil,
        discrete_input,
        holding_register,
        input_register,
    )
    from heliograph.modboss.link import Link
    from heliograph.modboss.links.client_interface import Client
    from heliograph.modboss.links.unit import Unit
    from heliograph.modboss.object_types import Mode, ObjectType
    from heliograph.modboss.operations import aread, awrite, encode, read, write
    from heliograph.modboss.polling import PollGroup, Polling, Update
    from heliograph.modboss.schemas.device_values import Reading
    from heliograph.modboss.schemas.impossible_values import Ignore
    from heliograph.modboss.schemas.mapping import Mapping
    from heliograph.modboss.schemas.schema import Schema
    from heliograph.modboss.transports import (
        RtuOverTcp,
        Serial,
        Tcp,
        Tls,
        Transport,
        Udp,
        transport_from_url,
    )

__all__ = [
    "DEFAULT_RETRY",
    "AcknowledgedError",
    "AsyncDevice",
    "BadValueError",
    "BatchTooLargeError",
    "Client",
    "CodecError",
    "CodecInputError",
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

# The public names, by module. They are imported lazily because every pytest run loads this
# package's plugin, which must not import the whole package.
_MODULES = {
    "codecs.base": "Metadata",
    "device": "AsyncDevice Device VerifyError",
    "engine.refusals": "Refusal Refusals",
    "engine.retrying": "DEFAULT_RETRY RetryPolicy is_transient",
    "errors": "BadValueError BatchTooLargeError CodecError DecodeError DeviceError Fault "
    "DuplicateNamesError EncodeError ImpossibleValueError MappingValueError ModbossError "
    "NotReadableError NotWritableError OptionError RefusedError SchemaError "
    "CodecInputError UndecodedError UnknownNamesError WrongCountError",
    "faults": "AcknowledgedError CorruptReplyError DesyncError DeviceBusyError DeviceFailureError "
    "ExceptionReplyError GatewayPathError GatewayTargetError IllegalDataAddressError "
    "IllegalDataValueError IllegalFunctionError LinkClosedError LinkError LinkLostError "
    "MemoryParityError NegativeAcknowledgeError ReplyTimeoutError UnreachableError "
    "WriteMismatchError",
    "fields": "Field coil discrete_input holding_register input_register",
    "link": "Link",
    "links.client_interface": "Client",
    "links.unit": "Unit",
    "object_types": "Mode ObjectType",
    "operations": "aread awrite encode read write",
    "polling": "PollGroup Polling Update",
    "schemas.impossible_values": "Ignore",
    "schemas.mapping": "Mapping",
    "schemas.device_values": "Reading",
    "schemas.schema": "Schema",
    "transports": "RtuOverTcp Serial Tcp Tls Transport Udp transport_from_url",
}


def __getattr__(name: str) -> object:
    for module, names in _MODULES.items():
        if name in names.split():
            from importlib import import_module

            value = globals()[name] = getattr(import_module(f"{__name__}.{module}"), name)
            return value
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
