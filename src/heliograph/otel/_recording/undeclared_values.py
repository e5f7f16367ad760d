# SPDX-License-Identifier: Apache-2.0
"""Convert the values of undeclared events to OpenTelemetry attributes.

Each attribute gets the name that a drafted catalog would assign. Only scalars are exported:
strings, numbers, booleans, and values with a standard string form, such as dates and UUIDs. Secrets
are omitted or redacted, and so are the fields that any known catalog marks as sensitive.

A span's stop event usually repeats the metadata of its start event. It then reuses that event's
`Conversion`, so there is no second set of rules that could redact less.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from operator import is_
from traceback import StackSummary
from typing import Any, Final, NamedTuple

from heliograph import Error, Ok
from heliograph._core.policy import Policy, record
from heliograph._core.spans import SPAN_CONTEXT
from heliograph._secret_patterns.scanner import is_plain_word
from heliograph._secret_patterns.truncation import SCAN_MARGIN, redact_and_truncate
from heliograph._secret_patterns.urls import is_secret
from heliograph._util.class_names import qualified_name
from heliograph.catalog._inference.naming import NAME, candidates, clean
from heliograph.catalog._inference.scalars import TYPE_NAMES, to_scalar
from heliograph.catalog._mapping.exported import EXCEPTION_TYPE
from heliograph.catalog._model import STANDARD_MEASUREMENTS, STANDARD_METADATA, Document, EventSpec
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.export_redactor import observations
from heliograph.otel._recording.attributes import (
    Attributes,
    Conversion,
    Extractor,
    mark_truncated,
)
from heliograph.otel._recording.exceptions import encodable
from heliograph.otel._recording.omitted_values import OmittedValues

MAX_STRING_LENGTH: Final = 256
"""The maximum length of an undeclared string value."""
MAX_ATTRIBUTES: Final = 32
"""The maximum number of undeclared attributes per span or log record."""
_MAX_KEYS: Final = 1000  # across all events with the same first name segment

# These values become `error.type` and `exception.type`, or are not exported.
_OUTCOME_TYPES: Final = (Ok, Error, BaseException, StackSummary)

type _Part = tuple[str, frozenset[str], dict[str, str]]
"""`measurements` or `metadata`, the keys to skip, and a cache of the public keys' attributes."""


class SecretName(NamedTuple):
    """The attribute of a key that suggests a secret. Only harmless values may be exported."""

    attribute: str


class AttributeNames:
    """Assigns attribute names for all events that share their first name segment.

    Args:
        catalog: The name that a catalog for these events would have.
        shared: Catalogs that only declare fields. A field is reused if its key and type match.
            The key of a sensitive field is never exported, regardless of the type.
    """

    def __init__(self, catalog: str, shared: Iterable[Document]) -> None:
        self._catalog = catalog
        self._shared = [field for document in shared for field in document.fields.values()]
        self._known: dict[tuple[str, str], str | SecretName] = {}
        self._owners: dict[str, tuple[str, str]] = {}
        self.version: int = 0  # changes when the assigned names become invalid

    def share(self, document: Document) -> None:
        """Add a catalog to `shared`, even for the keys that already have a name."""
        self._shared += document.fields.values()
        self._known = {}
        self.version += 1

    def name(self, part: str, key: str, kind: str) -> str | SecretName | None:
        """Return the attribute name for a measurement or metadata key.

        Returns:
            The name, an empty string if the value must not be exported, or None if a catalog could
            not declare the key.
        """
        known = self._known  # a name that is assigned during `share` must not outlive it
        name = known.get((part, key))
        if name is None and self._can_be_declared(part, key, kind):
            name = known[part, key] = self._assign_name(part, key, kind)
        return name

    def _can_be_declared(self, part: str, key: str, kind: str) -> bool:
        if part == "measurements" and kind not in {"int", "float"}:
            return False
        return len(self._known) < _MAX_KEYS and NAME.fullmatch(str(key)) is not None

    def _assign_name(self, part: str, key: str, kind: str) -> str | SecretName:
        if any(field.key == key and field.sensitive for field in self._shared):
            return ""
        for field in self._shared:
            if (field.key, field.type) == (key, kind):
                return field.attribute or ""
        # `setdefault` ensures that threads that look up a key concurrently get the same name.
        attribute = next(
            candidate
            for candidate in candidates(clean(key))
            if self._owners.setdefault(candidate, (part, key)) == (part, key)
        )
        name = f"{self._catalog}.{attribute}"
        if is_secret(key):
            return SecretName(name)
        if is_secret(name):
            observations.harmless_names.add(name)
        return name


class UndeclaredValues(Extractor):
    """Extracts the attributes of one undeclared event.

    Args:
        event: The event.
        names: Assigns the attribute names.
        max_length: The maximum length of a string value.
        on_omitted: Called with the location of each value that can't be exported.
        unfit: Collects the names of the fields that are omitted as secrets.
    """

    def __init__(
        self,
        event: EventSpec,
        names: AttributeNames,
        max_length: int,
        on_omitted: Callable[[str], None],
        unfit: OmittedValues | None = None,
    ) -> None:
        self._name = event.name
        self._names = names
        self._max_length = min(max_length, MAX_STRING_LENGTH)
        self._on_omitted = on_omitted
        self._unfit = unfit or OmittedValues()
        self._in_span = event.kind != "point"
        # The keys that a span adds itself. On a plain event, they are ordinary values.
        self._implied_measurements = frozenset(STANDARD_MEASUREMENTS if self._in_span else ())
        self._implied_metadata = frozenset({SPAN_CONTEXT} if self._in_span else ())
        if event.kind == "exception":
            self._implied_metadata = frozenset(STANDARD_METADATA)
        self._get_rules = lru_cache(1)(self._create_rules)

    def _create_rules(self, policy: Policy, names_version: int) -> tuple[_Part, _Part, object]:
        """Return the event's two parts, and all settings that affect the conversion of metadata."""
        skipped_measurements = self._implied_measurements | policy.omitted_measurements(self._name)
        skipped_metadata = self._implied_metadata | policy.omitted_metadata(self._name)
        settings = policy, self._names, names_version, self._max_length, skipped_metadata
        measurement_rules: _Part = "measurements", skipped_measurements, {}
        return measurement_rules, ("metadata", skipped_metadata, {}), settings

    def take(
        self,
        attributes: Attributes,
        measurements: Mapping[str, Any],
        metadata: Mapping[str, Any],
        earlier: Conversion | None = None,
    ) -> Conversion | None:
        """Add the event's attributes to `attributes`, reusing `earlier` for the same metadata."""
        measurement_rules, rules, settings = self._get_rules(record.policy, self._names.version)
        metadata = {**metadata}
        if not self._in_span:
            remaining, _ = self._convert(attributes, measurement_rules, {**measurements})
            self._convert(attributes, rules, metadata, remaining)
            return None
        # Metadata comes first in all of a span's events, so that the limit drops the same keys.
        signature = (settings, *metadata)
        values = metadata.values()
        # Compare the values by identity, because True == 1 == 1.0.
        if (
            earlier is not None
            and signature == earlier[0]
            and all(map(is_, values, earlier[1], strict=False))
        ):
            _, _, converted, remaining = earlier
            attributes.update(converted)
        else:
            remaining, is_reusable = self._convert(attributes, rules, metadata)
            earlier = (signature, values, attributes.copy(), remaining) if is_reusable else None
        if not self._implied_measurements.issuperset(measurements):
            self._convert(attributes, measurement_rules, {**measurements}, remaining)
        return earlier

    def _convert(
        self,
        attributes: Attributes,
        rules: _Part,
        values: dict[str, Any],
        remaining: int = MAX_ATTRIBUTES,
    ) -> tuple[int, bool]:
        """Add up to `remaining` attributes, given a copy of a part that no other thread changes.

        Returns:
            How many more may be added, and whether the result is reusable: no value is mutable,
            and no omission has to be counted.
        """
        part, skipped, public_names = rules
        is_reusable = True
        for key, value in values.items():
            if key in skipped or value is None:
                continue
            if type(value) not in TYPE_NAMES:
                is_reusable = False
                if self._take_outcome(attributes, part, key, value):
                    continue
            scalar = to_scalar(value)
            name = None
            if scalar is not None and remaining:
                name = public_names.get(key) or self._find_name(part, key, scalar, public_names)
            if name is None:
                is_reusable = False
                self._on_omitted(f"{self._name} {part}.{key}")
            elif name:
                remaining -= 1
                if type(scalar) is str:
                    text = encodable(scalar[: 2 * SCAN_MARGIN])
                    if not is_plain_word(text):  # most are IDs, which don't need the redactor
                        redact = current_redactor().message
                        text = redact_and_truncate(text, self._max_length + 1, redact)
                    attributes[name] = text
                    if len(text) > self._max_length or len(scalar) > SCAN_MARGIN:
                        attributes[name] = text[: self._max_length]
                        mark_truncated(attributes, name)
                else:
                    attributes[name] = scalar
        return remaining, is_reusable

    def _take_outcome(self, attributes: Attributes, part: str, key: str, value: object) -> bool:
        """Handle a result, an exception or an unreadable value, and return whether it was one."""
        try:
            is_outcome = isinstance(value, _OUTCOME_TYPES)
        except Exception:  # noqa: BLE001 - `isinstance` evaluates a lazy proxy
            self._on_omitted(f"{self._name} {part}.{key}")
            return True
        if is_outcome and isinstance(value, BaseException) and not self._in_span:
            attributes[EXCEPTION_TYPE] = qualified_name(type(value))
        return is_outcome

    def _find_name(self, part: str, key: str, scalar: object, cache: dict[str, str]) -> str | None:
        """Return `AttributeNames.name`, or an empty string for a value that needs no warning."""
        if (part, key) == ("measurements", "system_time") and type(scalar) is int and scalar >= 0:
            return ""  # it is the log record's timestamp
        name = self._names.name(part, key, TYPE_NAMES[type(scalar)])
        if isinstance(name, SecretName):  # never cached, because the decision depends on the value
            if current_redactor().hides(key, scalar):
                self._unfit.note_secret(key)
                return ""
            return "" if name.attribute in record.policy.sensitive_attributes else name.attribute
        if name in record.policy.sensitive_attributes:
            return ""
        if name:
            cache[key] = name
        return name

    def retake(
        self, attributes: Attributes, metadata: Mapping[str, Any], previous: Mapping[str, Any]
    ) -> None:
        """Do nothing, because `take` already extracts all metadata when the span ends."""
