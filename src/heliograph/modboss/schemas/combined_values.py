# SPDX-License-Identifier: Apache-2.0
"""Values that are made of more than their own neighbouring registers.

Their scale or their direction is in another register, their halves lie apart, or they are sums of
other values. One request reads all of it, so that the parts belong together: to the planner such a
value is a mapping of all addresses from the first to the last part.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from decimal import Context, Decimal
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from heliograph._util.files.problems import did_you_mean
from heliograph.modboss.codecs.base import Codec
from heliograph.modboss.codecs.numbers import integer
from heliograph.modboss.errors import CodecError, EncodeError, Fault, shown
from heliograph.modboss.schemas.impossible_values import NOTHING
from heliograph.modboss.schemas.mapping import Mapping
from heliograph.modboss.schemas.mapping_options import JOINING

if TYPE_CHECKING:
    from collections.abc import Mapping as MappingOf
    from collections.abc import Sequence

    from heliograph.modboss.codecs.base import Metadata
    from heliograph.modboss.object_types import ObjectType
    from heliograph.modboss.schemas.mapping_options import Definition

# How a register is read that is named by its address alone. SunSpec marks a factor that there is
# not with 0x8000.
_CODECS: Final[dict[str, Codec[Any]]] = {
    "scale_factor": integer("int16", missing=0x8000),
    "multiply_by": integer("uint16"),
}

MOST_PARTS: Final = 32
"""Most values that a value is made of. Ours to choose; a sum over three phases has 3."""

DEEPEST: Final = 4
"""How often values may be made of values that are made of others. Ours to choose."""

_GREATEST: Final = 30
"""Greatest power of ten that a scale factor may have. Ours to choose; SunSpec has up to 10."""

# Digits enough for every number and its factors; infinities and NaN are numbers as well.
_EXACT: Final = Context(prec=100, traps=[])


class Term(NamedTuple):
    """A value that another one is made of."""

    mapping: Mapping
    places: Sequence[int]
    """Where its registers are among those that are read, from 0."""

    def of(self, registers: Sequence[Any], context: MappingOf[str, Any]) -> Any:
        """Decode the value that was read; None if the device cannot have it."""
        value = self.mapping.decode([registers[place] for place in self.places], context)
        return None if self.mapping.ignore.reason(value) else value


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class Joined(Codec[Any]):
    """Makes one value of several. It is None where one of them is missing."""

    name: str
    own: Term | None
    """What its own registers hold; None if it is a sum of others alone."""
    others: MappingOf[str, Sequence[Term]]
    """The other values, by the option that names them."""

    def decode(self, value: Any, metadata: Metadata, /) -> Any:
        registers = value if isinstance(value, list) else [value]
        own = 0 if self.own is None else self.own.of(registers, metadata.context)
        if not self.others:
            return own
        found = {
            option: [term.of(registers, metadata.context) for term in terms]
            for option, terms in self.others.items()
        }
        if own is None or any(each is None for group in found.values() for each in group):
            return None
        total = _EXACT.multiply(_exact(own), self._factor(found))
        for option, calculate in (("add", _EXACT.add), ("subtract", _EXACT.subtract)):
            for each in found.get(option, ()):
                total = calculate(total, _exact(each))
        kinds = {type(own), *[type(each) for group in found.values() for each in group]}
        if Decimal in kinds:
            return total
        whole = float not in kinds and "scale_factor" not in found
        return int(total) if whole else float(total)

    def encode(self, value: Any, _metadata: Metadata, /) -> Any:
        raise CodecError(f"{shown(value)} cannot be divided into the values that it is made of")

    def put(self, value: Any, held: list[int]) -> list[int]:
        """Put a value into registers, whose factors and other values stay as they are.

        A sum takes none: its parts are unknown.
        """
        found = {
            option: [term.of(held, {}) for term in terms] for option, terms in self.others.items()
        }
        factor = self._factor(found)
        if self.own is None or found.keys() & {"add", "subtract"} or not factor:
            text = f"{shown(value)} cannot be divided; set the values that it is made of"
            raise CodecError(text)
        plain = value
        if found:
            exact = _EXACT.divide(_exact(value), factor)
            plain = float(exact)
        try:
            encoded = self.own.mapping.encode(plain)
        except EncodeError:
            if plain is value:
                raise
            encoded = self.own.mapping.encode(round(exact))  # it takes integers alone
        registers = list(held)
        for place, register in zip(self.own.places, encoded, strict=True):
            registers[place] = register
        return registers

    def _factor(self, found: MappingOf[str, list[Any]]) -> Decimal:
        """Return what the value's own number is multiplied by."""
        factor = Decimal(-1 if any(found.get("negative_if", ())) else 1)
        for each in found.get("multiply_by", ()):
            factor = _EXACT.multiply(factor, _exact(each))
        for each in found.get("scale_factor", ()):
            if type(each) is not int or abs(each) > _GREATEST:
                text = f"its scale factor is {shown(each)}, which is not a power of ten up to 10^30"
                raise CodecError(text, "out_of_range", value=each)
            factor = factor.scaleb(each, _EXACT)
        return factor


def _exact(value: Any) -> Decimal:
    if isinstance(value, int | float | Decimal):
        return Decimal(repr(value)) if isinstance(value, float) else Decimal(value)
    raise CodecError(f"{shown(value)} is not a number, which a sum is made of", "not_a_number")


# -- Finding them in definitions -------------------------------------------------------------------


class Checked(Protocol):
    """A definition without fault."""

    @property
    def definition(self) -> Definition:
        """The definition."""

    @property
    def places(self) -> Sequence[int]:
        """Its own addresses, in the order of its registers; none if it only names others."""

    @property
    def unsafe(self) -> bool:
        """Whether it must not be read unless it is requested."""

    def mapping(self) -> Mapping:
        """Describe what its own registers hold."""


def named(given: Any) -> list[Any]:
    """List the names, or addresses, that an option gives: one, several, or fields of a class."""
    each = given if isinstance(given, list | tuple) else [given]
    return [one if isinstance(one, str | int) else getattr(one, "name", one) for one in each]


class Composer:
    """Makes the mappings of definitions that have no fault by themselves."""

    def __init__(self, checks: Sequence[Checked], limits: MappingOf[ObjectType, int]) -> None:
        self.faults: list[Fault] = []
        self._limits = limits
        self._checks = {check.definition.name: check for check in checks}
        self._unsafe = {
            (check.definition.object_type, address)
            for check in checks
            if check.unsafe
            for address in check.places
        }
        self._made: dict[str, Mapping] = {}
        self._open: list[str] = []
        self._depths: dict[str, int] = {}

    def mapping(self, check: Checked) -> Mapping:
        """Make the mapping of a definition, and before it those of which it is made."""
        definition = check.definition
        name: str = definition.name
        if name not in self._made:
            plain = check.mapping()
            options = [option for option in JOINING if option in definition.options]
            if options or not isinstance(check.places, range):
                self._open.append(name)
                plain = self._joined(check, plain, options)
                self._open.pop()
            if plain.gap_safe and any(
                (plain.object_type, address) in self._unsafe for address in plain.addresses
            ):
                plain = replace(plain, gap_safe=False)  # others that share its addresses are not
            self._made[name] = plain
        return self._made[name]

    def _joined(self, check: Checked, plain: Mapping, options: Sequence[str]) -> Mapping:
        # What is ignored is ignored of the whole.
        own = (replace(plain, ignore=NOTHING), check.places) if check.places else None
        others = {
            option: [
                found
                for each in named(check.definition.options[option])[: MOST_PARTS + 1]
                if (found := self._other(check, option, each)) is not None
            ]
            for option in options
        }
        parts = [*([own] if own else []), *(each for group in others.values() for each in group)]
        if len(parts) > MOST_PARTS:
            text = f"it is made of more than {MOST_PARTS} values; add some of them up first"
            self._fault(check, "too_many_parts", text)
            return plain
        addresses = {address for _, places in parts for address in places}
        if self.faults or not addresses:
            return plain
        first, count = min(addresses), max(addresses) - min(addresses) + 1
        most = self._limits[plain.object_type]
        if count > most:
            text = (
                f"its parts span {count} addresses, but one request reads {most}; two requests "
                "would mix values of different times, so read the parts one by one"
            )
            self._fault(check, "too_far_apart", text, count=count, limit=most)
            return plain
        for address in range(first, first + count):
            if (plain.object_type, address) in self._unsafe and address not in addresses:
                text = f"it would read {address}, which lies between its parts and is not gap_safe"
                self._fault(check, "too_far_apart", text, address=address)
                return plain

        def term(part: tuple[Mapping, Sequence[int]]) -> Term:
            return Term(part[0], [address - first for address in part[1]])

        codec = Joined(
            plain.codec_name if own else "sum",
            None if own is None else term(own),
            {option: [term(each) for each in group] for option, group in others.items()},
        )
        return replace(
            plain,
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

    def _other(
        self, check: Checked, option: str, given: Any
    ) -> tuple[Mapping, Sequence[int]] | None:
        """Another value by its name, or a register by its address."""
        if type(given) is int and option in _CODECS and 0 <= given <= 0xFFFF:
            codec = _CODECS[option]
            made = Mapping(
                name=f"{check.definition.name}: {option}",
                object_type=check.definition.object_type,
                starting_address=given,
                address_count=1,
                mode="r",
                gap_safe=True,
                codec=codec,
                codec_name=codec.name,
                decoder=codec.decode,
                decoder_takes_metadata=True,
            )
            return made, made.addresses
        other = self._checks.get(given) if isinstance(given, str) else None
        if other is None:
            fix = did_you_mean(str(given), self._checks)
            text = f"{option} names {shown(given)}, which is not a mapping of this schema"
            self._fault(check, "unknown_part", f"{text}; {fix}" if fix else text, option=option)
            return None
        depth = self._depths[check.definition.name] = max(
            self._depths.get(check.definition.name, 0), self._depths.get(given, 0) + 1
        )
        if given in self._open:
            text = f"{option} names {shown(given)}, which is made of this one"
        elif max(depth, len(self._open)) > DEEPEST:
            text = f"{option} names {shown(given)}, which is nested too deeply; name its parts"
        elif other.definition.object_type != check.definition.object_type:
            text = f"{option} names {shown(given)}, which is a {other.definition.object_type}"
        else:
            found = self.mapping(other)
            if found.readable:
                return found, found.addresses
            text = f"{option} names {shown(given)}, which can only be written"
        self._fault(check, "unknown_part", text, option=option)
        return None

    def _fault(self, check: Checked, code: str, text: str, **parameters: Any) -> None:
        definition = check.definition
        parameters["name"] = definition.name
        self.faults.append(Fault(code, definition.name, text, parameters, definition.where))
