# SPDX-License-Identifier: Apache-2.0
"""Convert an event's measurements and metadata to OpenTelemetry attributes.

`heliograph.catalog._mapping.exported` maps fields to attribute names and types, and this module
applies that mapping to values. A value of the wrong type is converted if the conversion is
lossless, serialized if the attribute is a string, and omitted otherwise. Integers that exceed
OTLP's 64 bits become strings. Strings and arrays that exceed their limit are truncated and listed
in the `heliograph.truncated` attribute. Values are redacted first; see `catalog._redaction`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from math import isfinite
from typing import Any, Final, NamedTuple, NoReturn

from heliograph._plain import Limits as PlainLimits
from heliograph._plain import plain, text_of
from heliograph._secret_patterns.scanner import mask_keys, may_change_declared
from heliograph._secret_patterns.truncation import SCAN_MARGIN, redact_and_truncate
from heliograph._secret_patterns.urls import (
    HTTP_ROUTE,
    URL_ATTRIBUTES,
    redacted_urls,
    url_of,
)
from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph._util.scalars import number_of, unwrapped
from heliograph.catalog._mapping.exported import TRUNCATED, Attribute, AttributeType
from heliograph.catalog._model import EventSpec, Use
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.export_redactor import observations
from heliograph.otel._recording.declared_keys import DeclaredKeys
from heliograph.otel._recording.exceptions import encodable
from heliograph.otel._recording.omitted_values import OmittedValues, problem_of
lazy from heliograph.catalog._redaction.export_redactor import ExportRedactor

type Scalar = "str | int | float | bool"
type Value = "Scalar | tuple[str, ...] | tuple[int, ...] | tuple[float, ...] | tuple[bool, ...]"
type Attributes = dict[str, Any]
"""Attribute name -> `Value`; `Any`, because the SDK's own type for values is invariant."""
type Conversion = tuple[object, Iterable[object], Attributes, int]
"""The settings and keys, the values, the resulting attributes, and how many more are allowed."""


@set_module("heliograph.otel")
@dataclass(frozen=True, slots=True, repr=False, eq=False)
class AttributeLimits(FrozenRecord):
    """Size limits for attribute values.

    Attributes:
        text: The maximum length of a string, including each string in an array.
        items: The maximum length of an array.
        stacktrace: The maximum length of a stack trace, in characters.
        messages: Whether to export the message of an exception that is used as a value. The
            bridge sets this per event, according to the catalog.
    """

    text: int = 4096
    items: int = 128
    stacktrace: int = 16_384
    messages: bool = True


class _ConversionError(Exception):
    """Raised when a value can't be converted to its attribute's type."""


class WithheldError(Exception):
    """Raised instead of converting the value of a declared field that is presumed to be secret."""


class _FieldMapping(NamedTuple):
    """The mapping from one event field to its attribute."""

    source: str
    key: str
    attribute: Attribute
    convert: _Convert


type _Step = tuple[bool, str, str, Any, _FieldMapping]
"""Whether a mapping reads the metadata, its key and attribute name, the type that may need no
conversion, and the mapping.

This is a plain tuple, because the interpreter unpacks those fastest.
"""


class Extractor:
    """Extracts one event's attributes from its measurements and metadata."""

    def __init__(
        self,
        event: EventSpec,
        attributes: Iterable[Attribute],
        limits: AttributeLimits,
        without: AbstractSet[str] = frozenset(),
        unfit: OmittedValues | None = None,
    ) -> None:
        """Precompute the source and converter of each attribute.

        `without` names attributes to skip because they are extracted elsewhere.
        """
        self._event = event.name
        self._unfit = unfit or OmittedValues()
        self._limits = replace(limits, messages=not event.class_only)
        wanted = {
            attribute.field.name: attribute
            for attribute in attributes
            if attribute.field is not None and attribute.name not in without
        }

        def steps_for(source: str, uses: Iterable[Use]) -> list[_Step]:
            return [
                _create_step(source, use.key, wanted[use.field.name])
                for use in uses
                if use.field.name in wanted and wanted[use.field.name].field == use.field
            ]

        self._metadata: list[_Step] = steps_for("metadata", event.metadata)
        self._steps = steps_for("measurements", event.measurements) + self._metadata
        # A span's last event repeats the keys of its start event, which therefore needs no check.
        self._keys = None if event.kind == "start" else DeclaredKeys(event, self._unfit)
        self._has_route = any(name == HTTP_ROUTE for _, _, name, _, _ in self._metadata)

    def take(
        self,
        attributes: Attributes,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        earlier: Conversion | None = None,  # noqa: ARG002 - for subclasses
    ) -> Conversion | None:
        """Add the event's attributes to `attributes`, skipping values that are missing or None.

        What this returns for a span's start event is passed as `earlier` for its end event.
        """
        max_length = self._limits.text
        for is_metadata, key, name, plain_type, mapping in self._steps:
            values = metadata if is_metadata else measurements
            if key not in values:  # many declared fields are optional
                continue
            value = values[key]
            # Most values need no conversion, and checking that here saves two calls for each.
            # For the same reason, `may_change_declared` is inlined.
            if type(value) is plain_type and (
                len(value) <= max_length
                and value.isascii()
                and not ("=" in value or "://" in value or "eyJ" in value or "-----" in value)
                if plain_type is str
                else _INT64_MIN <= value < _INT64_LIMIT  # also false for NaN and infinity
            ):
                attributes[name] = value
            elif value is not None:
                self._add(attributes, mapping, value)
        if self._has_route:
            attributes.update(redacted_urls(attributes))
        keys = self._keys
        if keys is not None and not (
            keys.metadata.issuperset(metadata) and keys.measurements.issuperset(measurements)
        ):
            keys.check(measurements, metadata)
        return None

    def retake(
        self, attributes: Attributes, metadata: Mapping[str, Any], previous: Mapping[str, Any]
    ) -> None:
        """Add attributes for the metadata values that are not identical to those in `previous`."""
        for _, key, _, _, mapping in self._metadata:
            if key in metadata:
                value = metadata[key]
                if value is not previous.get(key) and value is not None:
                    self._add(attributes, mapping, value)

    def _add(self, attributes: Attributes, mapping: _FieldMapping, value: Any) -> None:
        name = mapping.attribute.name
        try:
            attributes[name], truncated = mapping.convert(value, self._limits)
        except WithheldError:
            return
        except Exception:  # noqa: BLE001 - the value's methods can raise anything
            self._report_omitted(mapping, value)
            return
        if truncated:
            mark_truncated(attributes, name)

    def _report_omitted(self, mapping: _FieldMapping, value: object) -> None:
        name = f"{self._event} {mapping.source}.{mapping.key}"
        if mapping.attribute.field is not None and name not in self._unfit:
            self._unfit.note(name, problem_of(value, mapping.attribute.field.type))


def _create_step(source: str, key: str, attribute: Attribute) -> _Step:
    convert = converter(attribute)
    mapping = _FieldMapping(source, key, attribute, convert)
    return source == "metadata", key, attribute.name, _PLAIN_TYPES.get(convert), mapping


def add_text(attributes: Attributes, name: str, text: str, max_length: int) -> None:
    """Add an exception's text, which is redacted first if it must be truncated."""
    attributes[name] = truncate_message(text, max_length)
    if len(text) > max_length:
        mark_truncated(attributes, name)


def truncate_message(text: str, max_length: int) -> str:
    """Truncate a message after redacting it, since the encoder may not recognize a cut secret."""
    if len(text) <= max_length:
        return text
    return redact_and_truncate(text, max_length, current_redactor().message)


def mark_truncated(attributes: Attributes, name: str) -> None:
    """List an attribute in `heliograph.truncated`."""
    attributes[TRUNCATED] = (*truncated_names(attributes), name)


def merge_attributes(defaults: Attributes, attributes: Mapping[str, Any]) -> Attributes:
    """Merge two sets of attributes and their `heliograph.truncated`. The second has precedence."""
    if TRUNCATED not in defaults:
        return {**defaults, **attributes}
    defaults = without_attributes(defaults, attributes.keys() - {TRUNCATED})
    names = (*truncated_names(attributes), *truncated_names(defaults))
    return {**defaults, **attributes} | ({TRUNCATED: names} if names else {})


def without_attributes(attributes: Attributes, names: AbstractSet[str]) -> Attributes:
    """Return a copy that neither has the named attributes nor lists them as truncated."""
    kept = {name: value for name, value in attributes.items() if name not in names}
    kept.pop(TRUNCATED, None)
    for name in truncated_names(attributes):
        if name in kept:
            mark_truncated(kept, name)
    return kept


def truncated_names(attributes: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the names that `heliograph.truncated` lists."""
    names = attributes.get(TRUNCATED)
    return names if type(names) is tuple else ()  # the application may have set anything


def free_value(value: object, limits: AttributeLimits) -> Value:
    """Convert any value. Numbers and booleans are kept, and the rest become strings."""
    number = _to_number(value)
    return _serialize(unwrapped(value), limits)[0] if number is None else number


def convert_undeclared(
    value: object, limits: AttributeLimits, redactor: ExportRedactor
) -> tuple[Value, bool]:
    """Return the redacted result of `free_value`, and whether the value was truncated."""
    if type(value) is str and len(value) <= limits.text:  # a fast path
        text = redactor.message(encodable(value))
        return text[: limits.text], len(text) > limits.text
    if (number := _to_number(value)) is not None:
        return number, False
    value = unwrapped(value)
    if isinstance(value, _BYTES_TYPES):
        value = redactor.values.decode(bytes(value[: _scan_limits(limits).text])) or value
    text, truncated = _serialize_redacted(value, limits, redactor.message)
    has_excess_items = isinstance(value, _COLLECTION_TYPES) and len(value) > limits.items
    return text, truncated or has_excess_items


def _to_number(value: object) -> int | float | None:
    """Return a boolean or a number as the built-in type that OTLP needs, and else None."""
    if type(value) is float or (type(value) is int and _INT64_MIN <= value < _INT64_LIMIT):
        return value  # a fast path
    value = unwrapped(value)
    if isinstance(value, bool):
        return bool(value)
    if isinstance(value, (int, float)):
        number = value.real  # this works for a subclass or a proxy too
        if type(number) is float or _INT64_MIN <= number < _INT64_LIMIT:
            return number
    return None


def coerce_name(name: object) -> str:
    """Convert what a library passed as a name to a string, because the API doesn't check types."""
    if isinstance(name, bytes):
        return name.decode("utf-8", "backslashreplace")
    return "" if name is None else _to_string(name, AttributeLimits())[0]


_INT64_LIMIT: Final = 2**63
_INT64_MIN: Final = -_INT64_LIMIT
_BYTES_TYPES: Final = (bytes, bytearray, memoryview)
_COLLECTION_TYPES: Final = (list, tuple, dict, set, frozenset)
type _Convert = Callable[[object, AttributeLimits], tuple[Any, bool]]


def converter(attribute: Attribute) -> _Convert:
    """Return a function that converts a value for `attribute` and reports any truncation."""
    declared: AttributeType = attribute.type
    item = declared.removesuffix("[]")
    convert = _SCALARS[item]
    if attribute.field is not None and current_redactor().omits(attribute.field):
        return partial(_withhold, attribute.field.key)
    if attribute.name in URL_ATTRIBUTES and item == "string":
        convert = _redacting(attribute.name, convert)
    return convert if item == declared else _array_converter(convert)


def _withhold(key: str, _value: object, _limits: AttributeLimits) -> NoReturn:
    observations.note_credential(key)
    raise WithheldError


def _to_declared_string(value: object, limits: AttributeLimits) -> tuple[str, bool]:
    """Convert a field's value to text. No catalog declares the contents of an object."""
    redactor = current_redactor()
    if isinstance(value, str) and len(value) <= limits.text:
        return _to_string(redactor.values.declared_text(str.__str__(value)), limits)
    scalar = unwrapped(value)
    is_text = isinstance(scalar, (str, *_BYTES_TYPES)) or text_of(scalar) is not None
    redact = redactor.values.declared_text if is_text else redactor.message
    return _serialize_redacted(value, limits, redact)


def _serialize_redacted(
    value: object, limits: AttributeLimits, redact: Callable[[str], str]
) -> tuple[str, bool]:
    """Serialize a value, and redact it before truncation can make a secret unrecognizable."""
    text, truncated = _serialize(value, _scan_limits(limits))
    text = redact_and_truncate(text, limits.text + 1, redact)
    return text[: limits.text], truncated or len(text) > limits.text


@lru_cache(16)
def _scan_limits(limits: AttributeLimits) -> AttributeLimits:
    return replace(limits, text=limits.text + 1 + SCAN_MARGIN)  # one more reveals a truncation


def _redacting(name: str, convert: _Convert) -> _Convert:
    """Wrap the converter of a URL attribute so that it redacts secrets before it truncates."""

    def url(value: object, limits: AttributeLimits) -> tuple[str, bool]:
        # A URL that is truncated before its `@` no longer shows that it contains a password.
        text, truncated = convert(value, _scan_limits(limits))
        text = str(redacted_urls({name: text}).get(name, text))
        return text[: limits.text], truncated or len(text) > limits.text

    return url


def _array_converter(convert: _Convert) -> _Convert:
    def array(value: Any, limits: AttributeLimits) -> tuple[Any, bool]:
        if (
            convert is _to_declared_string
            and type(value) in {list, tuple}
            and _are_short_strings(value, limits)
        ):
            return tuple(value), False
        if type(value).__module__ == "numpy" and value.ndim == 1:
            value = value[: limits.items + 1].tolist()
        if isinstance(value, (str, bytes, bytearray)) or not isinstance(
            value, (Sequence, AbstractSet)
        ):
            raise _ConversionError
        items: list[Any] = []
        truncated = len(value) > limits.items
        for item in value:
            if len(items) == limits.items:
                break
            converted, item_truncated = convert(item, limits)
            items.append(converted)
            truncated = truncated or item_truncated
        if isinstance(value, (set, frozenset)):
            items.sort()  # hash order differs between processes, which would split a time series
        return tuple(items), truncated

    return array


def _are_short_strings(items: Sequence[Any], limits: AttributeLimits) -> bool:
    """Return whether all items are short ASCII strings that need no redaction, as most are."""
    if len(items) > limits.items or set(map(type, items)) != {str}:
        return False
    joined = "".join(items)
    return joined.isascii() and len(joined) <= limits.text and not may_change_declared(joined)


def _to_string(value: object, limits: AttributeLimits) -> tuple[str, bool]:
    if type(value) is str and len(value) <= limits.text and value.isascii():
        return value, False
    if isinstance(value, str):
        text = str.__str__(value)  # OTLP needs an exact `str`, and subclasses may override __str__
    elif isinstance(value, (bytes, bytearray, memoryview)):
        octets = bytes(value[: limits.text // 2 + 1])
        text = octets.hex()
    else:
        return _serialize(value, limits)
    text = encodable(text)
    return text[: limits.text], len(text) > limits.text


def _serialize(value: object, limits: AttributeLimits) -> tuple[str, bool]:
    """Serialize any value: as its standard string form if it has one, and otherwise as JSON."""
    if isinstance(value, tuple):
        with suppress(Exception):  # an item's `repr` can raise anything
            value = url_of(value)
    if isinstance(value, (str, bytes, bytearray, memoryview)):
        return _to_string(value, limits)
    redactor = current_redactor()
    bounds = PlainLimits(
        text=limits.text,
        items=limits.items,
        decode=redactor.values.decode,
        rewrite_message=redactor.message,
        rewrite_record=redactor.values.label_record,
        render_template=redactor.values.render,
    )
    simplified = plain(value, bounds, messages=limits.messages)
    if isinstance(simplified, str):
        text = simplified
    else:
        masked = mask_keys(simplified, redactor.values.keys)
        text = json.dumps(masked, sort_keys=True, ensure_ascii=False, allow_nan=False)
    if redactor.values.keys:  # an object's `repr` may print them
        text = redactor.sensitive_values.text(text)
    return text[: limits.text], len(text) > limits.text


def _to_int(value: object, limits: AttributeLimits) -> tuple[int | str, bool]:
    if type(value) is int and -_INT64_LIMIT <= value < _INT64_LIMIT:
        return value, False
    number = number_of(unwrapped(value))
    if number is None or (whole := int(number)) != number:
        raise _ConversionError
    if -_INT64_LIMIT <= whole < _INT64_LIMIT:
        return whole, False
    if isinstance(number, float):
        raise _ConversionError
    return _serialize(whole, limits)  # the specification maps integers beyond 64 bits to strings


def _to_double(value: object, _limits: AttributeLimits) -> tuple[float, bool]:
    number = number_of(unwrapped(value))
    if number is None or not isfinite(number := float(number)):
        raise _ConversionError
    return number, False


def _to_boolean(value: object, _limits: AttributeLimits) -> tuple[bool, bool]:
    value = unwrapped(value)
    if not isinstance(value, bool):
        raise _ConversionError
    return value, False


_SCALARS: Final[Mapping[str, _Convert]] = {
    "string": _to_declared_string,
    "int": _to_int,
    "double": _to_double,
    "boolean": _to_boolean,
}
_PLAIN_TYPES: Final[Mapping[_Convert, type]] = {
    _to_declared_string: str,
    _to_int: int,
    _to_double: float,
    _to_boolean: bool,
}
