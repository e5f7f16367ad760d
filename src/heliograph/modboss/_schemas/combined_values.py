# SPDX-License-Identifier: Apache-2.0
"""Computed values: values that depend on more than their own contiguous registers.

The scale factor or sign may be in another register, the words may be non-contiguous, or the value
may be a sum of other values. All parts are read in a single request so that they are consistent.
The planner therefore sees one mapping that spans from the first part to the last.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping as MappingOf
from collections.abc import Sequence
from dataclasses import replace
from decimal import Context, Decimal
from functools import partial
from itertools import chain
from types import NoneType
from typing import Any, Final, NamedTuple, Protocol

from heliograph._util.files.problems import did_you_mean
from heliograph.modboss._object_types import ObjectType
from heliograph.modboss._schemas.impossible_values import NOTHING
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss._schemas.mapping_options import JOINING, Definition
from heliograph.modboss.codecs._base import Codec, Metadata
from heliograph.modboss.codecs._enums_and_flags import IntegerBackedCodec
from heliograph.modboss.codecs._numbers import integer
from heliograph.modboss.errors import CodecError, EncodeError, Fault, shown

# Codecs for registers that an option references by address instead of by name. SunSpec uses 0x8000
# for a scale factor that is not implemented.
_FACTOR_CODECS: Final = {
    "scale_factor": partial(integer, "int16", missing=0x8000),
    "multiply_by": partial(integer, "uint16"),
}

MAX_PARTS: Final = 32
"""Maximum number of parts in a computed value. A sum over three phases has 3."""

MAX_NESTING_DEPTH: Final = 4
"""Maximum nesting depth of computed values."""

_MAX_SCALE_EXPONENT: Final = 30
"""Maximum magnitude of a scale factor's exponent. SunSpec allows up to 10."""

# Precise enough for any value and its factors. Traps are off so that infinity and NaN propagate.
_EXACT: Final = Context(prec=100, traps=[])


class Term(NamedTuple):
    """One part of a computed value."""

    mapping: Mapping
    offsets: Sequence[int]
    """Offsets of the part's registers within the block that is read."""

    def decode(self, registers: Sequence[Any], context: MappingOf[str, Any]) -> Any:
        """Decode the part from `registers`. Return None if its value is impossible."""
        value = self.mapping.decode([registers[offset] for offset in self.offsets], context)
        return None if self.mapping.ignore.reason(value) else value

    def is_nonzero(self, value: Any) -> bool:
        """Return whether a decoded value is true or nonzero. A name stands for its number."""
        if isinstance(value, list):
            return any(value)
        # For a codec that was registered with `codecs=`, `mapping.codec` is only its name.
        codec = getattr(self.mapping.decoder, "__self__", None)
        if isinstance(codec, CombinedCodec) and codec.base is not None:
            return codec.base.is_nonzero(value)
        if isinstance(codec, IntegerBackedCodec) and isinstance(value, str | enum.Enum | dict):
            return codec.to_number(value) != 0
        return bool(value)


class CombinedCodec(Codec[Any]):
    """A codec that combines several values. The result is None if any part is missing."""

    def __init__(
        self, name: str, base: Term | None, others: MappingOf[str, Sequence[Term]]
    ) -> None:
        self.name = name
        self.base = base
        """The value in the mapping's own registers, or None if it is purely a sum of others."""
        self.others = others
        """The other parts, keyed by the option that references them."""

    def decode(self, value: Any, metadata: Metadata, /) -> Any:
        registers = value if isinstance(value, list) else [value]
        base_value = 0 if self.base is None else self.base.decode(registers, metadata.context)
        if not self.others:
            return base_value
        inputs = self._decode_inputs(registers, metadata.context)
        values = [base_value, *chain.from_iterable(inputs.values())]
        types = set(map(type, values))
        if NoneType in types:
            return None

        total = _EXACT.multiply(_to_decimal(base_value), self._factor(inputs))
        total = _EXACT.plus(total)  # turns -0 into 0
        for addend in inputs.get("add", ()):
            total = _EXACT.add(total, _to_decimal(addend))
        for subtrahend in inputs.get("subtract", ()):
            total = _EXACT.subtract(total, _to_decimal(subtrahend))

        if Decimal in types:
            return total
        is_integer = float not in types and "scale_factor" not in inputs
        return int(total) if is_integer else float(total)

    def _decode_inputs(
        self, registers: Sequence[Any], context: MappingOf[str, Any]
    ) -> dict[str, list[Any]]:
        """Return the values of the other parts, keyed by the option that references them."""
        return {
            option: [term.decode(registers, context) for term in terms]
            for option, terms in self.others.items()
        }

    def encode(self, value: Any, _metadata: Metadata, /) -> Any:
        raise CodecError(f"{shown(value)} cannot be split into the parts of a computed value")

    def put(self, value: Any, held: list[int]) -> list[int]:
        """Encode `value` into a copy of `held`, leaving its factors and other values unchanged.

        A sum cannot be encoded, because it does not determine its parts.
        """
        inputs = self._decode_inputs(held, {})
        factor = self._factor(inputs)
        if self.base is None or inputs.keys() & {"add", "subtract"} or not factor:
            text = f"{shown(value)} cannot be split; set the individual parts instead"
            raise CodecError(text)
        uncombined = value
        if inputs:
            exact = _EXACT.divide(_to_decimal(value), factor)
            uncombined = float(exact)
        # The value may share a register with its sign or scale factor.
        current = [held[offset] for offset in self.base.offsets]
        try:
            encoded = self.base.mapping.put(uncombined, current)
        except EncodeError:
            if uncombined is value:
                raise
            encoded = self.base.mapping.put(round(exact), current)  # it only accepts integers
        registers = list(held)
        for offset, register in zip(self.base.offsets, encoded, strict=True):
            registers[offset] = register
        return registers

    def _factor(self, inputs: MappingOf[str, list[Any]]) -> Decimal:
        """Return the multiplier for the mapping's own value."""
        factor = Decimal(1)
        if "negative_if" in inputs:
            signs = zip(self.others["negative_if"], inputs["negative_if"], strict=True)
            if any(term.is_nonzero(sign) for term, sign in signs):
                factor = Decimal(-1)
        for number in inputs.get("multiply_by", ()):
            factor = _EXACT.multiply(factor, _to_decimal(number))
        for number in inputs.get("scale_factor", ()):
            if type(number) is not int or abs(number) > _MAX_SCALE_EXPONENT:
                text = (
                    f"its scale factor is {shown(number)}, which is not a power of ten up to 10^30"
                )
                raise CodecError(text, "out_of_range", value=number)
            factor = factor.scaleb(number, _EXACT)
        return factor


def _to_decimal(value: Any) -> Decimal:
    if isinstance(value, int | float | Decimal):
        return Decimal(repr(float(value))) if isinstance(value, float) else Decimal(value)
    raise CodecError(f"{shown(value)} is not a number, so it cannot be summed", "not_a_number")


# -- Resolving references between definitions ------------------------------------------------------


class ValidatedDefinition(Protocol):
    """A definition that passed validation."""

    @property
    def definition(self) -> Definition:
        """The definition."""

    @property
    def addresses(self) -> Sequence[int]:
        """The mapping's own addresses in register order; empty if it only references others."""

    @property
    def unsafe(self) -> bool:
        """Whether the mapping may only be read when explicitly requested."""

    def mapping(self) -> Mapping:
        """Build the mapping for the definition's own registers."""


def normalize_references(reference_spec: Any) -> list[Any]:
    """Normalize an option that holds names, addresses or fields to a list of names or addresses."""
    references = reference_spec if isinstance(reference_spec, list | tuple) else [reference_spec]
    return [
        reference if isinstance(reference, str | int) else getattr(reference, "name", reference)
        for reference in references
    ]


class _Input(NamedTuple):
    """A part of a computed value, before the block that holds all parts is known."""

    mapping: Mapping
    addresses: Sequence[int]

    def to_term(self, first_address: int) -> Term:
        return Term(self.mapping, [address - first_address for address in self.addresses])


class Composer:
    """Builds mappings from individually valid definitions, resolving their references."""

    def __init__(
        self, checks: Sequence[ValidatedDefinition], limits: MappingOf[ObjectType, int]
    ) -> None:
        self.faults: list[Fault] = []
        self._limits = limits
        self._checks = {check.definition.name: check for check in checks}
        self._unsafe = {
            (check.definition.object_type, address)
            for check in checks
            if check.unsafe
            for address in check.addresses
        }
        self._built: dict[str, Mapping] = {}
        self._resolving: list[str] = []
        self._depths: dict[str, int] = {}

    def mapping(self, check: ValidatedDefinition) -> Mapping:
        """Build the mapping for a definition, after building those that it references."""
        definition = check.definition
        name: str = definition.name
        if name not in self._built:
            base_mapping = check.mapping()
            options = [option for option in JOINING if option in definition.options]
            if options or not isinstance(check.addresses, range):
                self._resolving.append(name)
                base_mapping = self._build_combined_mapping(check, base_mapping, options)
                self._resolving.pop()
            if base_mapping.gap_safe and any(
                (base_mapping.object_type, address) in self._unsafe
                for address in base_mapping.addresses
            ):
                # It shares addresses with a mapping that is not gap-safe.
                base_mapping = replace(base_mapping, gap_safe=False)
            self._built[name] = base_mapping
        return self._built[name]

    def _build_combined_mapping(
        self, check: ValidatedDefinition, base_mapping: Mapping, options: Sequence[str]
    ) -> Mapping:
        # The ignore rules apply to the computed result, not to the mapping's own part.
        base = None
        if check.addresses:
            base = _Input(replace(base_mapping, ignore=NOTHING), check.addresses)
        others = {option: self._resolve_references(check, option) for option in options}
        parts = list(chain.from_iterable(others.values()))
        if base is not None:
            parts.append(base)
        if len(parts) > MAX_PARTS:
            text = f"it has more than {MAX_PARTS} parts; use intermediate sums"
            self._record_error(check, "too_many_parts", text)
            return base_mapping
        addresses = {address for part in parts for address in part.addresses}
        if self.faults or not addresses:
            return base_mapping
        first = min(addresses)
        count = max(addresses) - min(addresses) + 1
        limit = self._limits[base_mapping.object_type]
        if count > limit:
            text = (
                f"its parts span {count} addresses, but one request reads {limit}; two requests "
                "could be inconsistent, so map the parts separately"
            )
            self._record_error(check, "too_far_apart", text, count=count, limit=limit)
            return base_mapping
        for address in range(first, first + count):
            if (base_mapping.object_type, address) in self._unsafe and address not in addresses:
                text = f"it would read {address}, which lies between its parts and is not gap_safe"
                self._record_error(check, "too_far_apart", text, address=address)
                return base_mapping

        codec = CombinedCodec(
            "sum" if base is None else base_mapping.codec_name,
            None if base is None else base.to_term(first),
            {option: [part.to_term(first) for part in group] for option, group in others.items()},
        )
        return replace(
            base_mapping,
            starting_address=first,
            address_count=count,
            codec=codec,
            codec_name=codec.name,
            encoder=codec.encode,
            encoder_takes_metadata=True,
            decoder=codec.decode,
            decoder_takes_metadata=True,
            struct_code=None,
            finish=None,
        )

    def _resolve_references(self, check: ValidatedDefinition, option: str) -> list[_Input]:
        """Resolve an option's valid references. One more than `MAX_PARTS` reveals an excess."""
        references = normalize_references(check.definition.options[option])[: MAX_PARTS + 1]
        parts = [self._resolve_reference(check, option, reference) for reference in references]
        return [part for part in parts if part is not None]

    def _resolve_reference(
        self, check: ValidatedDefinition, option: str, reference_spec: Any
    ) -> _Input | None:
        """Resolve a reference to another mapping (by name) or to a register (by address)."""
        if (
            type(reference_spec) is int
            and option in _FACTOR_CODECS
            and 0 <= reference_spec <= 0xFFFF
        ):
            # A field's byte order may only select a byte, as for uint8, so use the schema's.
            defaults = check.definition.defaults or {}
            codec = _FACTOR_CODECS[option](byte_order=defaults.get("byte_order", "big"))
            register = Mapping(
                name=f"{check.definition.name}: {option}",
                object_type=check.definition.object_type,
                starting_address=reference_spec,
                address_count=1,
                mode="r",
                gap_safe=True,
                codec=codec,
                codec_name=codec.name,
                decoder=codec.decode,
                decoder_takes_metadata=True,
            )
            return _Input(register, register.addresses)
        other = self._checks.get(reference_spec) if isinstance(reference_spec, str) else None
        if other is None:
            fix = did_you_mean(str(reference_spec), self._checks)
            text = f"{option} names {shown(reference_spec)}, which is not a mapping of this schema"
            self._record_error(
                check, "unknown_part", f"{text}; {fix}" if fix else text, option=option
            )
            return None
        depth = self._depths[check.definition.name] = max(
            self._depths.get(check.definition.name, 0), self._depths.get(reference_spec, 0) + 1
        )
        if reference_spec in self._resolving:
            text = f"{option} names {shown(reference_spec)}, which creates a circular reference"
        elif max(depth, len(self._resolving)) > MAX_NESTING_DEPTH:
            text = (
                f"{option} names {shown(reference_spec)}, which is nested too deeply; use its parts"
            )
        elif other.definition.object_type != check.definition.object_type:
            text = (
                f"{option} names {shown(reference_spec)}, which is a {other.definition.object_type}"
            )
        else:
            referenced = self.mapping(other)
            if referenced.readable:
                return _Input(referenced, referenced.addresses)
            text = f"{option} names {shown(reference_spec)}, which is write-only"
        self._record_error(check, "unknown_part", text, option=option)
        return None

    def _record_error(
        self, check: ValidatedDefinition, code: str, text: str, **parameters: Any
    ) -> None:
        definition = check.definition
        parameters["name"] = definition.name
        self.faults.append(Fault(code, definition.name, text, parameters, definition.where))
