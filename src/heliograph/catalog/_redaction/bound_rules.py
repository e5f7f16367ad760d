# SPDX-License-Identifier: Apache-2.0
"""The redaction of bound fields, for the export, baggage, log lines and the built-in handlers.

The rules are:

*   A sensitive field is withheld from every output. That includes a field that is bound under a
    sensitive attribute's name, or under a sensitive key of an exported catalog.
*   A field with `attribute: none` is withheld from the export, and from log lines, because any
    log handler may export them.
*   The same names are masked as keys inside another field's mappings and lists.
*   A URL is redacted, except in baggage, which another service needs unchanged.
*   Secrets are masked, except in baggage.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, MutableSequence, Sequence
from typing import Any, Final

from heliograph._core.declared_catalogs import bridges
from heliograph._core.policy import Policy, record
from heliograph._core.values import EMPTY, Error, Ok
from heliograph._secret_patterns.scanner import SecretScanner, mask_keys, restore_permissions
from heliograph._secret_patterns.urls import HTTP_ROUTE, REDACTED, URL_ATTRIBUTES
from heliograph.catalog._mapping.exported import sensitive_keys
from heliograph.catalog._model import Document, FieldSpec
from heliograph.catalog._redaction.export_redactor import ExportRedactor, observations
from heliograph.catalog._redaction.url_fields import redact_url_fields

type _Fields = Mapping[str, Any]

_URL_AND_ROUTE_ATTRIBUTES: Final = URL_ATTRIBUTES | {HTTP_ROUTE}
_CONTAINER_TYPES: Final = (bytes, Mapping, MutableSequence, tuple, set, frozenset)


class BoundRules:
    """How one consumer redacts bound fields, for as long as the known catalogs stay the same.

    Args:
        policy: The declarations of all known catalogs.
        exported: The catalogs of the running bridges.
        documents: The catalogs that the consumer was given.

    Attributes:
        declared: The consumer's own context fields by key. The first declaration of a key wins.
        unexported: The names that are sensitive or have `attribute: none`.
        redactor: Redacts the values that may be exported.
        local_redactor: Redacts other output, to which `attribute: none` doesn't apply.
    """

    def __init__(
        self, policy: Policy, exported: Sequence[Document], documents: Sequence[Document]
    ) -> None:
        self._policy = policy
        self.declared: dict[str, FieldSpec] = {}
        catalog_by_key: dict[str, str] = {}
        for document in documents:
            for field in document.fields.values():
                if field.context:
                    self.declared.setdefault(field.key, field)
                    catalog_by_key.setdefault(field.key, document.name)

        self._sensitive = sensitive_keys([*exported, *documents]).union(
            policy.sensitive_context,
            policy.sensitive_bindings,
            policy.sensitive_attributes,
            (
                key
                for key, field in self.declared.items()
                if field.sensitive or field.attribute in policy.sensitive_attributes
            ),
        )
        unexported = policy.unexported_bindings.union(*policy.unexported_context.values())
        # The consumer's own declaration of a key decides, unless its catalog's typed module is
        # stricter. Another catalog may mean something else by that key.
        self.unexported: frozenset[str] = self._sensitive.union(
            unexported.difference(self.declared),
            (key for key, field in self.declared.items() if field.attribute is None),
            (
                key
                for key, catalog in catalog_by_key.items()
                if key in policy.unexported_context.get(catalog, ())
            ),
        )

        self.redactor: ExportRedactor = ExportRedactor(policy, self.unexported)
        self.local_redactor: ExportRedactor = ExportRedactor(policy, self._sensitive)

        attributes = [
            *((name, name) for name in _URL_AND_ROUTE_ATTRIBUTES),
            *((key, name) for key, names in policy.context_attributes.items() for name in names),
            *((key, field.attribute) for key, field in self.declared.items()),
        ]
        self._url_fields: dict[str, list[tuple[str, str]]] = {}
        for key, attribute in dict.fromkeys(attributes):
            if attribute is not None and attribute in _URL_AND_ROUTE_ATTRIBUTES:
                self._url_fields.setdefault(key, []).append((key, attribute))

        # The last result of `masked` is cached, because a request's log lines share their fields.
        self._last_masked: tuple[_Fields, _Fields] = (EMPTY, EMPTY)

    def withheld(self, names: Collection[str], *, exported: bool = True) -> frozenset[str]:
        """Return those names of bound fields whose values must not be shown.

        Args:
            names: The names of the bound fields.
            exported: Whether the output may be exported, so that `attribute: none` applies.
        """
        withheld = (self.unexported if exported else self._sensitive).intersection(names)
        if self._policy.unreadable:
            return withheld | self._policy.hidden_bindings(names, self.declared)
        return withheld

    def is_declared(self, name: str) -> bool:
        """Return whether any known catalog declares a bound field."""
        return name in self.declared or name in self._policy.context_attributes

    def masks_credential(self, name: str, value: object) -> bool:
        """Return whether a declared field is masked because of its name, and note that."""
        is_public = name in self._policy.public_context
        return not is_public and self.redactor.masks_declared(name, value)

    def visible(self, fields: _Fields, *, exported: bool = True) -> _Fields:
        """Return the fields that are not `withheld`, with their URLs redacted."""
        withheld = self.withheld(fields, exported=exported)
        if url_fields := self.url_fields(fields):
            fields = redact_url_fields(fields, url_fields)
        fields = self.mask_nested(fields, exported=exported)
        if withheld:
            return {name: value for name, value in fields.items() if name not in withheld}
        return fields

    def mask_nested(
        self, fields: _Fields, keys: Iterable[str] = (), *, exported: bool, messages: bool = True
    ) -> _Fields:
        """Mask the withheld names and `keys` inside the fields, which converts those to `plain`."""
        if names := (self.unexported if exported else self._sensitive).union(keys):
            for name, value in fields.items():
                if issubclass(type(value), (Mapping, MutableSequence, tuple, Ok, Error)):
                    simplified = SecretScanner(names).simplify(value, messages=messages)
                    if (masked := mask_keys(simplified, names)) != simplified:
                        fields = {**fields, name: masked}
        return fields

    def masked(self, fields: _Fields) -> _Fields:
        """Return the fields for a log line, with `***` for those that are not `visible`.

        They aren't omitted, because a format that names a missing field loses the whole line.
        """
        cached_fields, masked = self._last_masked
        if fields is not cached_fields:
            visible = self.visible(fields)
            masked = {
                name: self._redact_field(name, visible[name]) if name in visible else REDACTED
                for name in fields
            }
            # A container may have other contents by the next line.
            if not any(issubclass(type(value), _CONTAINER_TYPES) for value in fields.values()):
                self._last_masked = (fields, masked)
            observations.report()
        return masked

    def _redact_field(self, name: str, value: object) -> object:
        """Mask a field's secrets. An object isn't read, because that could run a query."""
        is_declared = self.is_declared(name)
        masks = self.masks_credential if is_declared else self.redactor.masks
        if masks(name, value):
            return REDACTED
        if type(value) is str:
            redact = self.redactor.values.declared_text if is_declared else self.redactor.message
            redacted = redact(value)
            return value if redacted == value else redacted
        if is_declared and issubclass(type(value), str | bytes):
            return value  # such as a member of an enumeration
        if not issubclass(type(value), (str, *_CONTAINER_TYPES)):
            return value
        simplified = self.redactor.values.simplify(value)
        redacted = self.redactor.message(simplified)
        if is_declared:
            redacted = restore_permissions(simplified, redacted)
        is_clean = redacted == simplified and self.redactor.values.is_safe_to_print(value)
        return value if is_clean else redacted

    def url_fields(self, names: Iterable[str]) -> list[tuple[str, str]]:
        """Return the name and attribute of each bound field that holds a URL or a route."""
        url_fields = []
        for name in names:
            if name in self._url_fields:
                url_fields += self._url_fields[name]
        return url_fields


class RuleCache:
    """Keeps one consumer's `BoundRules` up to date as catalogs become known or are exported.

    Args:
        documents: The consumer's own catalogs.
    """

    def __init__(self, documents: Iterable[Document] = ()) -> None:
        self._documents = tuple(documents)
        # The rules and what they depend on are one tuple, so that threads replace them atomically.
        self._cache: tuple[list[object], BoundRules] | None = None

    def declare(self, *documents: Document) -> None:
        """Add to the consumer's own catalogs."""
        self._documents += documents

    def current(self) -> BoundRules:
        """Return the current rules, which are the same object until a catalog changes them."""
        policy = record.policy
        documents = self._documents
        running: list[Any] = bridges
        catalogs = [bridge.loaded_catalog for bridge in running]
        inputs = [policy, documents, catalogs]
        cache = self._cache
        if cache is None or cache[0] != inputs:
            exported = [document for catalog in catalogs for document in catalog.documents]
            cache = self._cache = (inputs, BoundRules(policy, exported, documents))
        _, rules = cache
        return rules


shared_rules: Final = RuleCache()
"""The rules of the consumers that have no catalogs of their own, such as log lines."""


def current_redactor() -> ExportRedactor:
    """Return the redactor for the catalogs that are known now."""
    return shared_rules.current().redactor


def is_masked_binding(name: str, value: object, fields: _Fields) -> bool:
    """Return whether a log record's value is the masked or redacted copy of a bound field."""
    masked = shared_rules.current().masked(fields)[name]
    if masked is fields[name] or type(value) is not type(masked):
        return False
    return bool(value == masked)
