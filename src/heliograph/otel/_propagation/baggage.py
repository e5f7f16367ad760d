# SPDX-License-Identifier: Apache-2.0
"""Propagates bound fields between services as W3C Baggage.

Untrusted parties can send and read baggage. A field is therefore only sent if its binding or its
catalog allows that, and only accepted if a catalog or a setting lists it. OpenTelemetry's global
propagator sends it with any client, provided that `OTEL_PROPAGATORS` includes `baggage` (the
default).

This module parses and formats the header itself, because OpenTelemetry's Python propagator encodes
spaces as plus signs, which services in other languages don't decode. Any other propagator that uses
the header, such as a vendor's or one that filters entries, keeps control of it.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any, Final
from urllib.parse import quote, unquote

from opentelemetry.baggage import get_all, remove_baggage, set_baggage
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.context import Context, create_key, get_current, get_value, set_value
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.propagators.textmap import (
    Getter,
    Setter,
    TextMapPropagator,
    default_getter,
    default_setter,
)

from heliograph import EMPTY
from heliograph._core.context import baggage_sources, bound_as_baggage, ever_bound
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph._util.scalars import unwrapped
from heliograph.catalog import Catalog
from heliograph.catalog._model import Document
from heliograph.catalog._redaction.bound_rules import RuleCache, shared_rules
from heliograph.otel._recording.current_span import CURRENT_CONTEXT
from heliograph.otel._recording.exceptions import encodable
from heliograph.otel._settings.propagation import get_global_textmap, set_global_textmap

_BAGGAGE_KEY: Final = next(iter(set_baggage("name", "value", Context())))
"""The context key of the baggage. `bind` and `bound` read it, and `get_all` is much slower."""

_log: Final = logging.getLogger("heliograph.otel")
_NAME_SYMBOLS: Final = "!#$%&'*+.^_`|~-"  # allowed in an HTTP token, besides letters and digits
_VALID_NAME: Final = lazy_pattern(rf"[0-9A-Za-z{re.escape(_NAME_SYMBOLS)}]+")
_HEADER: Final = "baggage"
# The same limits as in OpenTelemetry's propagator.
_MAX_ENTRY_BYTES: Final = 4096
_MAX_ENTRIES: Final = 180
_MAX_HEADER_BYTES: Final = 8192
_PROPERTIES_KEY: Final = create_key("heliograph-baggage-properties")
"""The properties of incoming baggage entries, which are forwarded along with their values."""
_NUMBER_TYPES: Final = {"int": int, "float": float, "number": float}


class Baggage:
    """The baggage that a bridge sends and accepts: the fields declared with `context: baggage`.

    The fields in `extra_accepted` are accepted too.
    """

    def __init__(self, catalog: Catalog, extra_accepted: Iterable[str] = ()) -> None:
        self.rules: RuleCache = RuleCache()
        self.declared: dict[str, str] = {}
        names = [extra_accepted] if isinstance(extra_accepted, str) else extra_accepted
        self._accepted = dict.fromkeys(names, "string")
        self.declare(*catalog.documents)

    def declare(self, *documents: Document) -> None:
        """Apply the context fields of more catalogs."""
        fields = [
            field for document in documents for field in document.fields.values() if field.context
        ]
        baggage_types = {field.key: field.type for field in fields if field.context == "baggage"}
        accepted_types = {field.key: field.type for field in fields if field.key in self._accepted}
        self.rules.declare(*documents)
        # The collections are replaced, because other threads may be iterating over them.
        self.declared = {**self.declared, **baggage_types}
        self._accepted = {**self._accepted, **accepted_types, **self.declared}
        if self in _attached:
            self._start_receiving()

    def _start_receiving(self) -> None:
        if self._accepted and self._receive not in baggage_sources:
            ever_bound.set()
            baggage_sources.append(self._receive)

    def attach(self) -> None:
        _attached.append(self)
        self._start_receiving()
        current = get_global_textmap()
        if not isinstance(current, _BoundFieldsPropagator):
            set_global_textmap(_BoundFieldsPropagator(current))

    def detach(self) -> None:
        if self in _attached:
            _attached.remove(self)
        if self._receive in baggage_sources:
            baggage_sources.remove(self._receive)
        current = get_global_textmap()
        if not _attached and isinstance(current, _BoundFieldsPropagator):
            set_global_textmap(current._inner)

    def _receive(self) -> Mapping[str, Any]:
        current: Any = CURRENT_CONTEXT.get().get(_BAGGAGE_KEY)
        if not current:
            return EMPTY
        converted = {
            name: _convert(current[name], kind)
            for name, kind in self._accepted.items()
            if name in current
        }
        return {name: value for name, value in converted.items() if value is not None}


def _convert(value: object, kind: str) -> object:
    """Convert a value to its field's declared type, or return None if that fails."""
    if kind == "bool":
        return {"true": True, "false": False}.get(str(value).lower())
    try:
        return _NUMBER_TYPES.get(kind, lambda same: same)(value)
    except TypeError, ValueError:
        return None


_attached: Final[list[Baggage]] = []
_warned_names: Final[set[str]] = set()


class _BoundFieldsPropagator(TextMapPropagator):
    """Wraps the global propagator to add bound fields to the outgoing baggage."""

    def __init__(self, inner: TextMapPropagator) -> None:
        self._inner = inner

    @cached_property
    def _replaces_header(self) -> bool:
        return _find_header_users(self._inner) == {W3CBaggagePropagator}

    def inject(
        self, carrier: Any, context: Context | None = None, setter: Any = default_setter
    ) -> None:
        declared = frozenset[str]().union(*[user.declared for user in _attached])
        fields = bound_as_baggage(declared)
        sensitive = _sensitive_names(fields) if fields else ()
        for name, value in fields.items():
            if value is None:
                context = remove_baggage(name, context)
            elif name not in sensitive and (text := _to_baggage_value(name, value)) is not None:
                context = set_baggage(name, text, get_current() if context is None else context)
        if not self._replaces_header:
            self._inner.inject(carrier, context, setter)
            return
        self._inner.inject(carrier, context, _SetterWithoutBaggage(setter))
        if header := _format_header(context):
            setter.set(carrier, _HEADER, header)

    def extract(
        self, carrier: Any, context: Context | None = None, getter: Any = default_getter
    ) -> Context:
        if not self._replaces_header:
            return self._inner.extract(carrier, context, getter)
        context = self._inner.extract(carrier, context, _GetterWithoutBaggage(getter))
        return _parse_headers(getter.get(carrier, _HEADER), context)

    @property
    def fields(self) -> set[str]:
        return self._inner.fields


def _sensitive_names(fields: Mapping[str, Any]) -> set[str]:
    """Return the names of the bound fields that any bridge withholds from baggage."""
    caches = [user.rules for user in _attached] or [shared_rules]
    return {name for cache in caches for name in cache.current().withheld(fields, exported=False)}


def _find_header_users(propagator: TextMapPropagator) -> set[type]:
    """Return the classes of the propagators that use the baggage header, even in composites."""
    if isinstance(propagator, CompositePropagator):
        members = getattr(propagator, "_propagators", None)  # there is no public accessor
        if members is not None:
            return {user for member in members for user in _find_header_users(member)}
        _log.warning("can't inspect the global propagator, so the SDK encodes the baggage header")
    return {type(propagator)} if _HEADER in propagator.fields else set()


class _SetterWithoutBaggage(Setter[Any]):
    """Prevents the wrapped propagator from writing the baggage header."""

    def __init__(self, setter: Setter[Any]) -> None:
        self._setter = setter

    def set(self, carrier: Any, key: str, value: str) -> None:
        if key != _HEADER:
            self._setter.set(carrier, key, value)


class _GetterWithoutBaggage(Getter[Any]):
    """Prevents the wrapped propagator from reading the baggage header."""

    def __init__(self, getter: Getter[Any]) -> None:
        self._getter = getter

    def get(self, carrier: Any, key: str) -> list[str] | None:
        return None if key == _HEADER else self._getter.get(carrier, key)

    def keys(self, carrier: Any) -> list[str]:
        return self._getter.keys(carrier)


def _format_header(context: Context | None) -> str:
    """Format the W3C Baggage header for a context."""
    properties: Any = get_value(_PROPERTIES_KEY, context) or {}
    header = ""
    for name, value in list(get_all(context).items())[:_MAX_ENTRIES]:
        text = str(value)
        member = f"{quote(str(name), safe=_NAME_SYMBOLS)}={quote(encodable(text), safe='')}"
        received_value, suffix = properties.get(name, ("", ""))
        member += suffix if received_value == text else ""
        if len(member) <= _MAX_ENTRY_BYTES and len(header) + 1 + len(member) <= _MAX_HEADER_BYTES:
            header += f",{member}" if header else member
    return header


def _parse_headers(headers: Iterable[str] | None, context: Context) -> Context:
    """Parse W3C Baggage headers, and return `context` with their entries added."""
    properties: dict[str, tuple[str, str]] = {}
    header = ",".join(headers or ())
    if len(header) > _MAX_HEADER_BYTES:  # drop the entry that crosses the limit, too
        header = header[: _MAX_HEADER_BYTES + 1].rpartition(",")[0]
    for member in header.split(",")[:_MAX_ENTRIES]:
        pair, semicolon, suffix = member.partition(";")
        name, equals, value = (part.strip(" \t") for part in pair.partition("="))
        if equals and _VALID_NAME.fullmatch(name):
            context = set_baggage(name, unquote(value), context)
            # Properties are forwarded verbatim in an HTTP header, so they must not contain
            # newlines.
            if semicolon and suffix.isascii() and suffix.isprintable():
                properties[name] = unquote(value), f";{suffix.strip()}"
    return set_value(_PROPERTIES_KEY, properties, context) if properties else context


def _to_baggage_value(name: str, value: object) -> str | None:
    """Convert a value to a baggage string. If that is impossible, warn once and return None."""
    with suppress(Exception):  # the value's methods can raise anything
        value = unwrapped(value)
        if isinstance(value, (str, int, float)) and _VALID_NAME.fullmatch(name):
            text = encodable(str(value).lower() if isinstance(value, bool) else str(value))
            if len(name) + 1 + len(quote(text, safe="")) <= _MAX_ENTRY_BYTES:
                return text
    if name not in _warned_names and len(_warned_names) < 100:
        _warned_names.add(name)
        _log.warning(
            "The bound field %r can't be propagated: baggage only supports strings and numbers of "
            "up to %d bytes, with names that contain no spaces",
            name,
            _MAX_ENTRY_BYTES,
        )
    return None
