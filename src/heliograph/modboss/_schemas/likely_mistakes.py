# SPDX-License-Identifier: Apache-2.0
"""Finds ambiguous definitions, which probably don't decode or write as their author intends.

They are errors, and each message names a spelling that loads.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from collections.abc import Mapping as MappingOf
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.modboss._schemas.combined_values import CombinedCodec, normalize_references
from heliograph.modboss._schemas.mapping import Mapping, sharing
from heliograph.modboss._schemas.mapping_options import Definition
from heliograph.modboss.codecs._arrays import Array
from heliograph.modboss.codecs._bits import Part
from heliograph.modboss.codecs._codec_lookup import CODEC_OPTIONS, Nullable, resolve
from heliograph.modboss.codecs._enums_and_flags import IntegerBackedCodec
from heliograph.modboss.codecs._numbers import Number
from heliograph.modboss.errors import CodecOptionError, Fault, listed, shown
lazy from heliograph.modboss._schemas.settings import Settings

AMBIGUOUS: Final = "ambiguous_definition"
"""The error code of an ambiguous definition."""
IS_AMBIGUITY_TOLERATED: Final = ContextVar("is_ambiguity_tolerated", default=False)

_ALL_BITS: Final = 0xFFFF
_TYPICAL_MULTIPLIERS: Final = frozenset({10, 100, 1000})
_SCALING_OPTIONS: Final = ("scale", "offset", "scale_factor", "multiply_by", "negative_if")
_UNIT_WITH_FACTOR: Final = lazy_pattern(r"(0\.[0-9]+) ?([^\W\d].*|[%°].*)")


@contextmanager
def tolerate_ambiguities() -> Iterator[None]:
    """Record a new schema's ambiguities for `tolerated_ambiguities`, instead of raising them.

    A gateway needs such a schema to revert a value that it wrote before the schema was rejected.
    """
    with IS_AMBIGUITY_TOLERATED.set(True):
        yield


def find_ambiguities(
    definitions: Sequence[Definition],
    new_definitions: Sequence[Definition],
    mappings: MappingOf[str, Mapping],
    settings: Settings,
) -> Iterator[Fault]:
    """Yield the ambiguities of an otherwise valid schema.

    Args:
        definitions: All of its definitions.
        new_definitions: Those that are neither inherited nor reused.
        mappings: The mappings that were built from the definitions.
        settings: The schema's settings.
    """
    for text in _describe_unapplied_defaults(definitions, mappings, settings):
        yield Fault(AMBIGUOUS, None, text)
    new_names = {definition.name for definition in new_definitions}
    locations = {definition.name: definition.where for definition in definitions}
    for name, text in _describe_cleared_neighbors(list(mappings.values()), new_names):
        yield Fault(AMBIGUOUS, name, text, where=locations[name])
    for definition in new_definitions:
        mapping = mappings[definition.name]
        for text in (
            *_describe_constant_references(definition, mapping, settings),
            *_describe_ambiguous_names(mapping),
            *_describe_unused_sum_options(definition),
            *_describe_unmatchable_sentinels(mapping),
            *_describe_ignored_orders(definition, settings),
        ):
            yield Fault(AMBIGUOUS, mapping.name, text, where=definition.where)


def _describe_unapplied_defaults(
    definitions: Sequence[Definition], mappings: MappingOf[str, Mapping], settings: Settings
) -> Iterator[str]:
    """Report fields from a schema that is silent about a default that this schema sets."""
    for option, value in settings.codec_options.items():
        names = [
            definition.name
            for definition in definitions
            if option not in {*(definition.defaults or ()), *definition.options}
            and _would_change(definition, mappings[definition.name], option, value)
        ]
        if names:
            yield (
                f"{option}={value!r} does not apply to {listed(names)}, because a field keeps the "
                f"settings of the schema that declares it; set {option} on that schema or field"
            )


def _would_change(definition: Definition, mapping: Mapping, option: str, value: Any) -> bool:
    """Return whether a codec default would change how a mapping is decoded."""
    if value == "big" or (option == "word_order" and mapping.address_count == 1):
        return False
    options = {name: definition.options[name] for name in definition.options.keys() & CODEC_OPTIONS}
    try:
        resolve(definition.codec, {**options, option: value}, {}, definition.methods.get)
    except CodecOptionError:
        return False
    return True


def _describe_cleared_neighbors(
    mappings: Sequence[Mapping], new_names: set[str]
) -> Iterator[tuple[str, str]]:
    """Report writable mappings whose unused bits, which are written as 0, hold another value."""
    for mapping in mappings:
        neighbors = [other.name for other in _find_cleared_neighbors(mapping, mappings)]
        if neighbors and not new_names.isdisjoint([mapping.name, *neighbors]):
            fix = "replace its codec with a bit range, such as bit=(0, 7), or bit: 0-7 in a file"
            if not mapping.readable:  # a bit range can't be write-only
                fix = "if that is intended, map the whole register, such as with uint16"
            yield mapping.name, f"writing it clears {listed(neighbors)} in the same register; {fix}"


def preserve_neighboring_bits(mappings: Sequence[Mapping]) -> Iterator[Mapping]:
    """Yield the mappings, changing those that would clear a `bit` mapping to preserve it.

    That isn't ambiguous, since a `bit` mapping declares that its register holds separate values.
    """
    bit_mappings = [mapping for mapping in mappings if isinstance(mapping.codec, Part)]
    for mapping in mappings:
        if bit_mappings and mapping.readable and _find_cleared_neighbors(mapping, bit_mappings):
            yield sharing(mapping)
        else:
            yield mapping


def _find_cleared_neighbors(mapping: Mapping, others: Sequence[Mapping]) -> list[Mapping]:
    if not mapping.writable or mapping.shares:
        return []
    masks = _bit_masks(mapping)
    if set(masks.values()) == {_ALL_BITS}:
        return []
    return [
        other
        for other in others
        if other.object_type == mapping.object_type and _uses_only_other_bits(other, masks)
    ]


def _uses_only_other_bits(mapping: Mapping, masks: MappingOf[int, int]) -> bool:
    """Return whether a mapping uses registers of `masks`, but none of the bits in them."""
    if not any(address in mapping.addresses for address in masks):
        return False
    pairs = [
        (mask, masks[address])
        for address, mask in _bit_masks(mapping).items()
        if mask and address in masks
    ]
    return bool(pairs) and not any(mask & other_mask for mask, other_mask in pairs)


def _bit_masks(mapping: Mapping) -> dict[int, int]:
    """Return the bits that hold a mapping's value, by address."""
    if isinstance(mapping.codec, Number | IntegerBackedCodec):
        return dict(zip(mapping.addresses, mapping.codec.bit_masks(), strict=False))
    return dict.fromkeys(mapping.addresses, _ALL_BITS)


def _describe_constant_references(
    definition: Definition, mapping: Mapping, settings: Settings
) -> Iterator[str]:
    """Report register addresses that were probably meant as a constant factor."""
    if not isinstance(mapping.codec, CombinedCodec) or mapping.codec.base is None:
        return
    value_addresses = {mapping.starting_address + offset for offset in mapping.codec.base.offsets}
    for option in ("scale_factor", "multiply_by"):
        for address in normalize_references(definition.options.get(option, ())):
            if isinstance(address, str):
                continue
            written = address + settings.first[mapping.object_type]
            looks_constant = option == "multiply_by" and written in _TYPICAL_MULTIPLIERS
            if looks_constant or address in value_addresses:
                yield (
                    f"{option} is {written}, which means the register at that address; use scale "
                    "for a constant, or map the factor's register and refer to it by name"
                )


def _describe_unused_sum_options(definition: Definition) -> Iterator[str]:
    if definition.address is None:
        for option in _SCALING_OPTIONS:
            if option in definition.options:
                yield f"{option} has no effect on a sum without an address; set it on the inputs"


def _describe_unmatchable_sentinels(mapping: Mapping) -> Iterator[str]:
    if isinstance(mapping.codec, Nullable):
        for sentinel in mapping.codec.unmatchable:
            yield (
                f"missing is {shown(sentinel)}, which is not a valid {mapping.codec_name} and "
                "never matches; specify all registers as one integer, such as 0"
            )


def _describe_ambiguous_names(mapping: Mapping) -> Iterator[str]:
    if mapping.writable and isinstance(mapping.codec, Part):
        for name, numbers in mapping.codec.shared().items():
            yield (
                f"enum has {shown(name)} for {listed(numbers)}, and writes always use the first; "
                "use distinct names or mode 'r'"
            )


def _describe_ignored_orders(definition: Definition, settings: Settings) -> Iterator[str]:
    if isinstance(definition.codec, Array):
        for option in sorted(definition.codec.unspecified_orders):
            if settings.codec_options.get(option) == "little":
                yield f"the schema's {option} does not apply to array(); pass {option} to it"


def describe_warnings(
    definitions: Sequence[Definition], mappings: MappingOf[str, Mapping]
) -> Iterator[str]:
    """Yield the likely mistakes that cause no wrong value, and that imported files may have."""
    for definition in definitions:
        mapping = mappings[definition.name]
        location = f" ({definition.where})" if definition.where else ""
        for text in (
            *_describe_factor_in_unit(definition, mapping),
            *_describe_derived_array(mapping),
        ):
            yield f"mapping {shown(mapping.name)}{location}: {text}"


def _describe_factor_in_unit(definition: Definition, mapping: Mapping) -> Iterator[str]:
    match = _UNIT_WITH_FACTOR.fullmatch(mapping.unit or "")
    if match and "scale" not in definition.options:
        factor, unit = match.groups()
        yield f"unit {shown(mapping.unit)} does not scale it; set scale to {factor}, unit to {unit}"


def _describe_derived_array(mapping: Mapping) -> Iterator[str]:
    codec = mapping.codec
    if not (isinstance(codec, CombinedCodec) and codec.others and codec.base is not None):
        return
    if isinstance(codec.base.mapping.codec, Array):
        options = " and ".join(codec.others)
        yield f"an array cannot be decoded with {options}; map its elements separately"
