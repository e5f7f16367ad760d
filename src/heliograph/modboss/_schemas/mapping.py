# SPDX-License-Identifier: Apache-2.0
"""Mappings: the name, object type, addresses and encoding of one value in a register map."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from collections.abc import Mapping as MappingOf
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

from heliograph._util.public_classes import set_module
from heliograph.modboss._object_types import Mode, ObjectType
from heliograph.modboss._schemas.impossible_values import NOTHING, Ignore
from heliograph.modboss.codecs._base import Codec, Metadata, unwrap_integer
from heliograph.modboss.errors import (
    BadValueError,
    CodecError,
    CodecInputError,
    DecodeError,
    EncodeError,
    shown,
)

EMPTY_CONTEXT: Final[MappingOf[str, Any]] = frozendict()


_log: Final = logging.getLogger("heliograph.modboss")


@set_module("heliograph.modboss")
@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Mapping:
    """A name for one or more contiguous registers or bits of a device.

    Mappings are created by schemas; see `heliograph.modboss.Schema`.
    """

    name: str
    object_type: ObjectType
    starting_address: int
    """The first address, zero-based as on the wire."""
    address_count: int
    """Number of registers or bits, at least 1."""
    mode: Mode
    gap_safe: bool
    """Whether it may be read without being requested, to bridge a gap between two others."""
    codec: Any
    """The codec object, either supplied by the user or looked up by name."""
    codec_name: str
    """The name of the built-in codec, of the schema's codec methods, or of the codec's class."""
    unit: str | None = None
    """Unit of measurement, preferably as a UCUM code such as `Cel`."""
    description: str | None = None
    alarm_below: float | None = None
    """Lower alarm threshold for applications that monitor the device."""
    alarm_above: float | None = None
    """Upper alarm threshold for applications that monitor the device."""
    encoder: Callable[..., Any] | None = None
    """Turns a value into a register or a list of them; None if the codec cannot encode."""
    encoder_takes_metadata: bool = False
    decoder: Callable[..., Any] | None = None
    """Turns a register or a list of them into a value; None if the codec cannot decode."""
    decoder_takes_metadata: bool = False
    struct_code: str | None = None
    """A `struct` format that unpacks the registers as big-endian bytes, or None if none does."""
    finish: Callable[[Any], Any] | None = None
    """Converts the result of `struct_code` to the final value, or None if no conversion is needed.
    If it raises, call `decode` for a more informative error."""
    ignore: Ignore = NOTHING
    """Rules for dropping impossible readings."""
    meaning: str | None = None
    """The value's standard name in the profile vocabulary, if it differs from `name`."""
    quantity: str | None = None
    """What the value measures, named like a Home Assistant device class, such as `energy`."""
    kind: Literal["measurement", "total", "total_increasing", "setting", "diagnostic"] | None = None
    """How the value behaves. A `total_increasing` only decreases when it resets."""
    display_name: str | None = None
    """The name to show in user interfaces, if it differs from `name`."""
    _has_bit_neighbors: bool = False
    """Whether `bit` mappings occupy the part of its registers that its codec doesn't use."""

    @property
    def end_address(self) -> int:
        """The address after the last one."""
        return self.starting_address + self.address_count

    @property
    def addresses(self) -> range:
        """The range of addresses that the mapping covers."""
        return range(self.starting_address, self.end_address)

    @property
    def readable(self) -> bool:
        """Whether its mode allows reading."""
        return self.mode != "w"

    @property
    def writable(self) -> bool:
        """Whether its mode allows writing."""
        return self.mode != "r"

    @property
    def shares(self) -> bool:
        """Whether its registers also hold other values, which a write must preserve."""
        return self._has_bit_neighbors or (
            isinstance(self.codec, Codec) and hasattr(self.codec, "put")
        )

    def encode(self, value: Any, context: MappingOf[str, Any] = EMPTY_CONTEXT) -> list[Any]:
        """Encode a value into as many registers or bits as the mapping has addresses.

        Built-in codecs produce registers from 0 to 65535 and bits of 0 or 1. The raw codec and
        custom codecs may put anything in the list.

        Args:
            value: The value to encode.
            context: Passed to codecs that accept metadata.

        Raises:
            EncodeError: The codec rejects the value or returns the wrong number of registers.
            BadValueError: The value is not of a kind that this codec handles.
        """
        encoder = self.encoder
        if encoder is None:
            detail = f"its codec {self.codec_name} cannot encode; give the codec an encode method"
            raise EncodeError(*self._error_args(value), detail, "codec_missing")
        try:
            if self.encoder_takes_metadata:
                encoded = encoder(unwrap_integer(value), self._metadata(context))
            else:
                encoded = encoder(unwrap_integer(value))
        except CodecError as error:
            raise EncodeError(*self._error_args(value), *self._extract_detail(error)) from None
        except CodecInputError as error:
            raise BadValueError(*self._error_args(value), str(error)) from None
        if encoded is None:
            encoded = []
        elif not isinstance(encoded, list):
            encoded = list(encoded) if isinstance(encoded, tuple) else [encoded]
        if len(encoded) != self.address_count:
            actual = len(encoded)
            expected = self.address_count
            detail = f"the codec returned {actual} values, but the mapping has {expected} addresses"
            parameters = {"expected": expected, "received": actual}
            raise EncodeError(*self._error_args(value), detail, "value_count_mismatch", parameters)
        return list(map(unwrap_integer, encoded))

    def put(
        self, value: Any, held: list[int], context: MappingOf[str, Any] = EMPTY_CONTEXT
    ) -> list[Any]:
        """Encode a value while preserving other values, such as other bits, in its registers.

        Args:
            value: The value to encode.
            held: The current contents of the registers.
            context: Passed to codecs that accept metadata.

        Raises:
            EncodeError: The codec rejects the value.
            BadValueError: The value is not of a kind that this codec handles.
        """
        if self._has_bit_neighbors:
            registers = zip(held, self.encode(value, context), self.codec.bit_masks(), strict=True)
            return [(old & ~mask) | (new & mask) for old, new, mask in registers]
        put = getattr(self.codec, "put", None) if isinstance(self.codec, Codec) else None
        if put is None:
            return self.encode(value, context)
        try:
            return put(unwrap_integer(value), held)  # type: ignore[no-any-return]  # always a list
        except CodecError as error:
            raise EncodeError(*self._error_args(value), *self._extract_detail(error)) from None

    def decode(self, values: Sequence[Any], context: MappingOf[str, Any] = EMPTY_CONTEXT) -> Any:
        """Decode the mapping's registers or bits.

        Args:
            values: One register or bit per address. The codec receives a scalar if the mapping has
                a single address, and a list otherwise.
            context: Passed to codecs that accept metadata.

        Raises:
            DecodeError: The codec cannot decode the values.
            BadValueError: The values are not valid input for this codec, or their count is wrong.
        """
        if len(values) != self.address_count:
            message = f"the mapping has {self.address_count} addresses, not {len(values)}"
            raise BadValueError(*self._error_args(values), message)
        raw_value = values[0] if self.address_count == 1 else list(values)
        decoder = self.decoder
        if decoder is None:
            detail = f"its codec {self.codec_name} cannot decode; give the codec a decode method"
            raise DecodeError(*self._error_args(raw_value), detail, "codec_missing")
        try:
            if self.decoder_takes_metadata:
                return decoder(raw_value, self._metadata(context))
            return decoder(raw_value)
        except CodecError as error:
            raise DecodeError(*self._error_args(raw_value), *self._extract_detail(error)) from None
        except CodecInputError as error:
            raise BadValueError(*self._error_args(raw_value), str(error)) from None

    def _metadata(self, context: MappingOf[str, Any]) -> Metadata:
        return Metadata(self.name, self.object_type, self.address_count, context)

    def _error_args(self, value: object) -> tuple[str, ObjectType, int, object]:
        return self.name, self.object_type, self.starting_address, value

    def _extract_detail(self, error: CodecError) -> tuple[str, str | None, MappingOf[str, Any]]:
        raw_detail: object = error.detail
        if isinstance(raw_detail, str):
            return raw_detail, error.code, error.parameters
        detail = f"codec {self.codec_name} raised CodecError({shown(raw_detail)})"
        _log.warning("%s: %s; the detail must be a string", self.name, detail)
        return f"{detail}, whose detail is not a string", "bad_codec_return", {}

    def __repr__(self) -> str:
        last = f" to {self.end_address - 1}" if self.address_count > 1 else ""
        where = f"{self.object_type} {self.starting_address}{last}"
        return f"<Mapping {self.name}: {where}, {self.codec_name}, {self.mode}>"


def sharing(mapping: Mapping) -> Mapping:
    """Return a copy of a mapping whose writes preserve the bits outside its codec's `bit_masks`."""
    return replace(mapping, _has_bit_neighbors=True)
