# SPDX-License-Identifier: Apache-2.0
"""Schema validation: turns definitions into mappings and collects all errors in one pass.

Errors are reported in the same order as in ModBoss 0.2.0: errors in individual mappings, duplicate
names, duplicate addresses, missing encoders, missing decoders.
"""

from __future__ import annotations

from collections.abc import Mapping as MappingOf
from collections.abc import Sequence
from math import isfinite
from typing import Any, Final, TypeGuard

from heliograph._util.files.problems import did_you_mean
from heliograph.modboss._object_types import (
    BITS,
    MAX_ADDRESS,
    OBJECT_TYPES,
    READ_LIMITS,
    REGISTERS,
    WRITABLE,
    ObjectType,
)
from heliograph.modboss._schemas.combined_values import Composer, normalize_references
from heliograph.modboss._schemas.impossible_values import Ignore
from heliograph.modboss._schemas.mapping import Mapping
from heliograph.modboss._schemas.mapping_options import (
    JOINING,
    LIMITS,
    OPTIONS,
    Definition,
    is_comment_key,
)
from heliograph.modboss._schemas.notation import address_fix
from heliograph.modboss._schemas.value_types import KINDS, QUANTITY_NAMES
from heliograph.modboss.codecs._arrays import Array
from heliograph.modboss.codecs._base import Codec
from heliograph.modboss.codecs._bits import Part, Raw
from heliograph.modboss.codecs._codec_lookup import CODEC_OPTIONS, Resolved, is_builtin, resolve
from heliograph.modboss.codecs._enums_and_flags import Choice, NamedFlags
from heliograph.modboss.codecs._numbers import Bcd, Number, SignedInt, UnsignedInt
from heliograph.modboss.errors import CodecOptionError, Fault, listed, shown

MAX_FAULTS: Final = 1000
"""Validation stops after this many errors, which is more than anyone fixes in one go."""

_MAX_ADDRESS_LIST_LENGTH: Final = 64
"""Maximum length of an address list. A number needs at most four registers."""

_MAX_LISTED: Final = 8
"""Maximum number of names or addresses listed in an error message."""

_MODES: Final = ("r", "rw", "w")
_STRING_OPTIONS: Final = ("unit", "description", "meaning", "quantity", "kind", "display_name")
_CHOICES: Final[dict[str, Sequence[str]]] = {"quantity": sorted(QUANTITY_NAMES), "kind": KINDS}

_NUMERIC_CODECS: Final = (Number, Bcd, Array, Part, Raw, SignedInt, UnsignedInt)
"""The built-in codecs whose values can be numbers."""


def define(
    definitions: list[Definition],
    limits: MappingOf[ObjectType, int] = READ_LIMITS,
) -> tuple[list[Mapping], list[Fault]]:
    """Validate `definitions`, and return the mappings and the errors found.

    The mappings are only usable if there are no errors.
    """
    checks: list[_DefinitionCheck] = []
    faults: list[Fault] = []
    missing_errors: list[Fault] = []
    for definition in definitions:
        check = _DefinitionCheck(definition)
        checks.append(check)
        faults += check.faults
        missing_errors += check.missing("writable") + check.missing("readable")
        if len(faults) + len(missing_errors) >= MAX_FAULTS:
            omitted_count = len(definitions) - len(checks)
            text = f"{omitted_count} more mappings were not validated; fix these first"
            return [], [*faults, *missing_errors, Fault("too_many_faults", None, text)]
    faults += _duplicate_names(definitions)
    faults += _duplicate_addresses(checks)
    faults += sorted(missing_errors, key=lambda fault: fault.parameters["because"], reverse=True)
    if faults:
        return [], faults
    composer = Composer(checks, limits)
    return [composer.mapping(check) for check in checks], composer.faults


class _DefinitionCheck:
    def __init__(self, definition: Definition) -> None:
        self.definition = definition
        self.faults: list[Fault] = []
        self.resolved: Resolved | None = None
        self.object_type: ObjectType | None = None
        self.start: int | None = None
        self.count: int | None = None
        self.addresses: Sequence[int] = ()
        options = definition.options
        self._check_name()
        self._check_type()
        self._check_options()
        self._check_address(options.get("count"))
        self.mode = options.get("mode", "r")
        self._check_mode()
        self.gap_safe = options.get("gap_safe")
        self._check_gap_safe()
        self._check_codec()
        self._check_layout()

    @property
    def spans(self) -> list[tuple[int, int]]:
        """The contiguous address ranges that the mapping owns, as half-open (start, end) pairs.

        Empty if the addresses are invalid or may be shared with other mappings.
        """
        if self.definition.options.get("shared") or "bit" in self.definition.options:
            return []
        if isinstance(self.addresses, range):
            return [(self.addresses.start, self.addresses.stop)]
        return [(address, address + 1) for address in self.addresses]

    def has(self, object_type: ObjectType, address: int) -> bool:
        """Return whether the mapping owns `address` exclusively."""
        return self.object_type == object_type and any(a <= address < b for a, b in self.spans)

    @property
    def unsafe(self) -> bool:
        """Whether the mapping may only be read when explicitly requested."""
        return self.gap_safe is False or self.mode == "w"

    def fault(self, code: str, text: str, **parameters: Any) -> None:
        name = self.definition.name
        mapping = name if isinstance(name, str) else None
        parameters = {"name": name, **parameters}
        self.faults.append(Fault(code, mapping, text, parameters, self.definition.where))

    def _check_name(self) -> None:
        name = self.definition.name
        if not isinstance(name, str) or not name:
            self.fault("bad_argument", f"a name must be a string, not {shown(name)}", value=name)
        elif name == "all":
            self.fault("reserved_name", "the name 'all' is reserved; choose another")

    def _check_type(self) -> None:
        raw_type = self.definition.object_type
        if raw_type in OBJECT_TYPES:
            self.object_type = raw_type
        else:
            text = (
                f"{shown(raw_type)} is not an object type; "
                f"expected one of {', '.join(OBJECT_TYPES)}"
            )
            self.fault("bad_argument", text, value=raw_type)

    def _check_options(self) -> None:
        for option, value in self.definition.options.items():
            if is_comment_key(option):
                continue
            if option not in OPTIONS:
                valid_options = ("codec", *OPTIONS)
                fix = did_you_mean(
                    str(option), valid_options, f"there are {', '.join(valid_options)}"
                )
                text = f"there is no option {shown(option)}; {fix}"
                self.fault("unknown_mapping_option", text, option=option)
            elif option in _STRING_OPTIONS and not isinstance(value, str | None):
                text = f"{option} is {shown(value)}; it must be a string"
                self.fault("invalid_mapping_option", text, option=option)
            elif option in _CHOICES and value not in {None, *_CHOICES[option]}:
                choices = _CHOICES[option]
                fix = did_you_mean(value, choices, f"expected one of {', '.join(choices)}")
                text = f"{option} is {shown(value)}; {fix}"
                self.fault("invalid_mapping_option", text, option=option)
            elif any(option in pair for pair in LIMITS) and not (
                value is None or _is_number(value)
            ):
                text = f"{option} is {shown(value)}; it must be a finite number"
                self.fault("invalid_mapping_option", text, option=option)
            elif option == "shared" and not isinstance(value, bool):
                text = f"shared is {shown(value)}; set it to True or omit it"
                self.fault("invalid_mapping_option", text, option=option)
            elif option == "counter" and not (
                value is None or isinstance(value, bool) or (_is_number(value) and value > 0)
            ):
                text = f"counter is {shown(value)}; expected true or the maximum increase per hour"
                self.fault("invalid_mapping_option", text, option=option)
        for lower, upper in LIMITS:
            low = self.definition.options.get(lower)
            high = self.definition.options.get(upper)
            if _is_number(low) and _is_number(high) and low >= high:
                text = f"{lower} is {shown(low)}, which is not below {upper}, {shown(high)}"
                self.fault("invalid_mapping_option", text, option=lower)

    def _check_address(self, count: Any) -> None:
        address = self.definition.address
        if isinstance(address, range):
            if address.step != 1:
                text = f"addresses {address} must have a step of 1"
                self.fault("bad_range_step", text, step=address.step)
                return
            if not address:
                text = f"a range from {address.start} to {address.stop - 1} has no addresses"
                self.fault("empty_range", text)
                return
            if count is not None:
                self.fault("bad_argument", "a range determines the count; omit count")
                return
            # len() overflows on a huge range.
            self.start = address.start
            self.count = address.stop - address.start
        elif type(address) is int:
            if count is not None and (type(count) is not int or count < 1):
                text = f"count is {shown(count)}; it must be a positive integer"
                self.fault("bad_argument", text, value=count)
                return
            self.start = address
            self.count = count
        elif isinstance(address, list | tuple) and address:
            self._check_address_list(address)
        elif address is not None or not self._has_summands():
            fix = address_fix(address) or "it must be an integer or a range of them"
            text = f"address is {shown(address)}; {fix}"
            self.fault("bad_argument", text, value=address)

    def _has_summands(self) -> bool:
        options = self.definition.options
        return any(normalize_references(options.get(option, ())) for option in ("add", "subtract"))

    def _check_address_list(self, addresses: Sequence[Any]) -> None:
        """Validate a list of non-contiguous addresses."""
        if len(addresses) > _MAX_ADDRESS_LIST_LENGTH or not all(
            type(address) is int and 0 <= address <= MAX_ADDRESS for address in addresses
        ):
            text = f"address is {shown(addresses)}; expected addresses from 0 to {MAX_ADDRESS}"
            self.fault("bad_argument", text, value=addresses)
        elif len({*addresses}) < len(addresses):
            self.fault("bad_argument", f"address is {shown(addresses)}; one of them appears twice")
        else:
            self.start = min(addresses)
            self.count = len(addresses)
            self.addresses = tuple(addresses)

    def _check_mode(self) -> None:
        options = self.definition.options
        joining = ["shared"] if options.get("shared") else []
        joining += [option for option in ("bit", *JOINING) if option in options]
        if self.addresses:
            joining.append("a list of addresses")
        if self.mode not in _MODES:
            text = f"mode is {shown(self.mode)}; it must be 'r', 'rw' or 'w'"
        elif self.mode != "r" and joining and (self.mode, joining) != ("rw", ["bit"]):
            text = f"mode is {self.mode!r}, but a mapping with {joining[0]} is read-only"
        elif self.mode != "r" and self.object_type not in {None, *WRITABLE}:
            text = f"mode is {self.mode!r}, but {self.object_type}s are read-only"
        else:
            return
        self.fault("invalid_mode", text, object_type=self.object_type, mode=self.mode)

    def _check_gap_safe(self) -> None:
        if self.gap_safe is not None and not isinstance(self.gap_safe, bool):
            text = f"gap_safe is {shown(self.gap_safe)}; it must be True or False"
            self.fault("invalid_mapping_option", text, option="gap_safe")
        elif self.gap_safe and self.mode == "w":
            self.fault(
                "gap_safe_on_write_only", "gap_safe requires a readable mapping; mode is 'w'"
            )

    def _check_codec(self) -> None:
        declared_options = self.definition.options
        options = {
            option: value for option, value in declared_options.items() if option in CODEC_OPTIONS
        }
        defaults = self.definition.defaults or {}
        methods = self.definition.methods
        try:
            self.resolved = resolve(self.definition.codec, options, defaults, methods.get)
        except TypeError as error:
            self.fault("bad_argument", str(error), value=self.definition.codec)
            return
        except CodecOptionError as error:
            for option, text in error.problems.items():
                self.fault("invalid_codec_option", text, option=option)
            return
        codec = self.resolved.codec
        if is_builtin(type(codec)) and not isinstance(codec, _NUMERIC_CODECS):
            for option in ("ignore_below", "ignore_above", "counter"):
                if declared_options.get(option):
                    text = f"{option} requires a numeric codec, not {codec.name}"
                    self.fault("invalid_mapping_option", text, option=option)
        if self.mode != "r" and isinstance(codec, Choice | NamedFlags):
            for name, numbers in codec.shared().items():
                text = (
                    f"{codec.name} has {shown(name)} for {listed(numbers)}, so writes would be "
                    "ambiguous; use distinct names or mode 'r'"
                )
                self.fault("invalid_codec_option", text, option=codec.name)

    def _check_layout(self) -> None:
        """Check that the address, count, object type and codec are consistent."""
        resolved = self.resolved
        if self.start is None:
            return
        if self.count is None:
            self.count = (resolved.registers if resolved is not None else None) or 1
        if not self.addresses:
            self.addresses = range(self.start, self.start + self.count)
        end = self.start + self.count
        if not 0 <= self.start < end <= MAX_ADDRESS + 1:
            last = f" to {end - 1}" if self.count > 1 else ""
            text = f"address {self.start}{last} is outside 0 to {MAX_ADDRESS}"
            if self.start < 0:
                text += "; addresses start at first_address"
            self.fault("address_out_of_range", text, start=self.start, count=self.count)
            self.start = None
            self.addresses = ()
            return
        if resolved is None:
            return
        codec = resolved.codec
        if self.object_type in BITS and isinstance(codec, Codec) and not codec.bits:
            text = f"{resolved.name} requires registers; a {self.object_type} has one bit"
            self.fault("wrong_object_type", text, object_type=self.object_type)
            return
        try:
            self.resolved = resolved.fitted(self.count)
        except ValueError as error:
            text = str(error)
            if isinstance(codec, Number) and codec.registers and self.count % codec.registers == 0:
                length = self.count // codec.registers
                text += f'; for a list, use `codec: "{codec.name}[{length}]"`'  # YAML needs quotes
            self.fault("wrong_address_count", text, count=self.count)

    def missing(self, because: str) -> list[Fault]:
        """Return an error if the mapping is "readable" or "writable" but its codec is not."""
        resolved = self.resolved
        if resolved is None or self.mode not in _MODES:
            return []
        reading = because == "readable"
        if self.mode == ("w" if reading else "r"):  # this mode only needs the other direction
            return []
        function = resolved.decoder if reading else resolved.encoder
        if function.call is not None:
            return []
        name = self.definition.name
        parameters = {"function": function.name, "because": because, "name": name}
        text = f"it is {because}, but {function.error_message}"
        mapping = name if isinstance(name, str) else None
        return [Fault("codec_missing", mapping, text, parameters, self.definition.where)]

    def mapping(self) -> Mapping:
        """Build the mapping for the definition's own registers. Requires a valid definition."""
        resolved = self.resolved
        options = self.definition.options
        assert resolved is not None
        assert self.object_type is not None
        count = self.count or 1
        struct_code, finish = (
            resolved.compiled(count) if self.object_type in REGISTERS else (None, None)
        )
        gap_safe = self.mode != "w" if self.gap_safe is None else self.gap_safe
        return Mapping(
            name=self.definition.name,
            object_type=self.object_type,
            starting_address=self.start or 0,
            address_count=count,
            mode=self.mode,
            gap_safe=gap_safe,
            codec=resolved.codec,
            codec_name=resolved.name,
            unit=options.get("unit"),
            description=options.get("description"),
            meaning=options.get("meaning"),
            quantity=options.get("quantity"),
            kind=options.get("kind"),
            display_name=options.get("display_name"),
            alarm_below=options.get("alarm_below"),
            alarm_above=options.get("alarm_above"),
            ignore=Ignore(
                options.get("ignore_below"),
                options.get("ignore_above"),
                options.get("counter") or False,
            ),
            encoder=resolved.encoder.call,
            encoder_takes_metadata=resolved.encoder.takes_metadata,
            decoder=resolved.decoder.call,
            decoder_takes_metadata=resolved.decoder.takes_metadata,
            struct_code=struct_code,
            finish=finish,
        )


def _is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, int | float) and not isinstance(value, bool) and isfinite(value)


def _duplicate_names(definitions: list[Definition]) -> list[Fault]:
    locations: dict[str, list[str | None]] = {}
    for definition in definitions:
        if isinstance(definition.name, str):
            locations.setdefault(definition.name, []).append(definition.where)
    duplicates = {name: lines for name, lines in locations.items() if len(lines) > 1}
    if not duplicates:
        return []
    texts = [
        f"{name} ({', '.join(map(str, lines))})" if all(lines) else name
        for name, lines in duplicates.items()
    ]
    text = f"names used more than once: {_truncated_list(texts)}"
    return [Fault("duplicate_names", None, text, {"names": list(duplicates)})]


def _duplicate_addresses(checks: list[_DefinitionCheck]) -> list[Fault]:
    duplicates: list[tuple[ObjectType, int]] = []
    for object_type in OBJECT_TYPES:
        # Sweep the spans in start order: a span overlaps earlier ones up to the farthest end so
        # far. Counting individual addresses would be too slow for a maliciously large schema.
        spans = sorted(
            [span for check in checks if check.object_type == object_type for span in check.spans]
        )
        farthest_end = reported_end = 0
        for first, end in spans:
            shared = range(max(first, reported_end), min(end, farthest_end))
            duplicates += [(object_type, address) for address in shared]
            reported_end = max(reported_end, shared.stop)
            farthest_end = max(farthest_end, end)
    if not duplicates:
        return []
    texts = []
    for object_type, address in duplicates[:_MAX_LISTED]:
        names = [str(check.definition.name) for check in checks if check.has(object_type, address)]
        texts.append(f"{object_type} {address} ({_truncated_list(names)})")
    text = f"addresses mapped more than once: {_truncated_list(texts, len(duplicates))}"
    return [Fault("duplicate_addresses", None, text, {"addresses": duplicates})]


def _truncated_list(texts: list[str], total: int | None = None) -> str:
    """Join the first few items, and append the number of omitted ones."""
    omitted_count = (len(texts) if total is None else total) - _MAX_LISTED
    return ", ".join(texts[:_MAX_LISTED]) + (
        f" and {omitted_count} more" if omitted_count > 0 else ""
    )
