# SPDX-License-Identifier: Apache-2.0
"""Bound fields in W3C baggage: to the services that this one calls, and from those that call it.

Baggage is what strangers may send and read. So a field leaves only if its binding or its catalog
says so, and arrives only if a catalog or a setting names it. OpenTelemetry's global propagator does
the sending, whatever client is used, if `OTEL_PROPAGATORS` has `baggage`, as by default.

The header itself is read and written here. OpenTelemetry's propagator for Python has blanks as plus
signs, as forms in web pages do, so that services in other languages get other values.
"""

from __future__ import annotations

import logging
import re
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, unquote

from opentelemetry.baggage import get_all, set_baggage
from opentelemetry.context import create_key, get_current, get_value, set_value
from opentelemetry.propagators.textmap import (
    Getter,
    Setter,
    TextMapPropagator,
    default_getter,
    default_setter,
)

from heliograph._core.context import bound_as_baggage, ever_bound, received
from heliograph.catalog.exported import sensitive_keys
from heliograph.otel.recording.exceptions import encodable
from heliograph.otel.settings.propagation import get_global_textmap, set_global_textmap
from heliograph.spans import EMPTY

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from opentelemetry.context import Context

    from heliograph.catalog import Catalog

_log: Final = logging.getLogger("heliograph.otel")
_IN_NAMES: Final = "!#$%&'*+.^_`|~-"  # beside letters and digits; a token of HTTP
_NAME: Final = re.compile(rf"[0-9A-Za-z{re.escape(_IN_NAMES)}]+")
_HEADER: Final = "baggage"
_LONGEST: Final = 4096  # bytes of a name with its value; this and what follows as OpenTelemetry
_MOST: Final = 180
_LONGEST_HEADER: Final = 8192
_PROPERTIES: Final = create_key("heliograph-baggage-properties")
"""What senders have said about their values, which the next service gets with them."""
_NUMBERS: Final = {"int": int, "float": float, "number": float}


class Baggage:
    """What a bridge sends and receives: fields with `context: baggage`.

    It also receives the fields that `more` names.
    """

    def __init__(self, catalog: Catalog, more: Iterable[str] = ()) -> None:
        self.sensitive: frozenset[str] = sensitive_keys(catalog.documents)
        self.declared: dict[str, str] = {
            field.key: field.type
            for document in catalog.documents
            for field in document.fields.values()
            if field.context == "baggage"
        }
        self._accepted = dict.fromkeys([more] if isinstance(more, str) else more, "string")
        self._accepted |= self.declared

    def attach(self) -> None:
        _users.append(self)
        if self._accepted:
            ever_bound.set()
            received.append(self._receive)
        present = get_global_textmap()
        if not isinstance(present, _WithBound):
            set_global_textmap(_WithBound(present))

    def detach(self) -> None:
        if self in _users:
            _users.remove(self)
        if self._receive in received:
            received.remove(self._receive)

    def _receive(self) -> Mapping[str, Any]:
        present = get_all()
        if not present:
            return EMPTY
        found = {
            name: _typed(present[name], kind)
            for name, kind in self._accepted.items()
            if name in present
        }
        return {name: value for name, value in found.items() if value is not None}


def _typed(value: object, kind: str) -> object:
    """Return a value as its field declares it; None if it can't be."""
    if kind == "bool":
        return {"true": True, "false": False}.get(str(value).lower())
    try:
        return _NUMBERS.get(kind, lambda same: same)(value)
    except (TypeError, ValueError):
        return None


_users: Final[list[Baggage]] = []
_reported: Final[set[str]] = set()


class _WithBound(TextMapPropagator):
    """OpenTelemetry's global propagator, with baggage that has the bound fields as well."""

    def __init__(self, inner: TextMapPropagator) -> None:
        self._inner = inner

    def inject(
        self, carrier: Any, context: Context | None = None, setter: Any = default_setter
    ) -> None:
        declared = frozenset[str]().union(*[user.declared for user in _users])
        sensitive = frozenset[str]().union(*[user.sensitive for user in _users])
        for name, value in bound_as_baggage(declared).items():
            if name not in sensitive and (text := _text(name, value)) is not None:
                context = set_baggage(name, text, get_current() if context is None else context)
        self._inner.inject(carrier, context, _NoBaggageOut(setter))
        if _HEADER in self.fields and (header := _written(context)):
            setter.set(carrier, _HEADER, header)

    def extract(
        self, carrier: Any, context: Context | None = None, getter: Any = default_getter
    ) -> Context:
        context = self._inner.extract(carrier, context, _NoBaggageIn(getter))
        return _read(getter.get(carrier, _HEADER), context) if _HEADER in self.fields else context

    @property
    def fields(self) -> set[str]:
        return self._inner.fields


class _NoBaggageOut(Setter[Any]):
    """Keeps OpenTelemetry's propagator from writing the header."""

    def __init__(self, setter: Setter[Any]) -> None:
        self._setter = setter

    def set(self, carrier: Any, key: str, value: str) -> None:
        if key != _HEADER:
            self._setter.set(carrier, key, value)


class _NoBaggageIn(Getter[Any]):
    """Keeps it from reading the header."""

    def __init__(self, getter: Getter[Any]) -> None:
        self._getter = getter

    def get(self, carrier: Any, key: str) -> list[str] | None:
        return None if key == _HEADER else self._getter.get(carrier, key)

    def keys(self, carrier: Any) -> list[str]:
        return self._getter.keys(carrier)


def _written(context: Context | None) -> str:
    """Return the header, by the W3C's Baggage."""
    properties: Any = get_value(_PROPERTIES, context) or {}
    header = ""
    for name, value in list(get_all(context).items())[:_MOST]:
        text = str(value)
        member = f"{quote(str(name), safe=_IN_NAMES)}={quote(encodable(text), safe='')}"
        said, about = properties.get(name, ("", ""))
        member += about if said == text else ""
        if len(member) <= _LONGEST and len(header) + 1 + len(member) <= _LONGEST_HEADER:
            header += f",{member}" if header else member
    return header


def _read(headers: Iterable[str] | None, context: Context) -> Context:
    """Return a context with what the headers say, by the W3C's Baggage."""
    properties: dict[str, tuple[str, str]] = {}
    for member in ",".join(headers or ())[:_LONGEST_HEADER].split(",")[:_MOST]:
        pair, semicolon, about = member.partition(";")
        name, equals, value = (each.strip(" \t") for each in pair.partition("="))
        if equals and _NAME.fullmatch(name):
            context = set_baggage(name, unquote(value), context)
            # It may be sent on in a header of HTTP, which a line break would spoil.
            if semicolon and about.isascii() and about.isprintable():
                properties[name] = unquote(value), f";{about.strip()}"
    return set_value(_PROPERTIES, properties, context) if properties else context


def _text(name: str, value: object) -> str | None:
    """Return a value as baggage has it; None, and a warning once, if it can't be there."""
    if isinstance(value, (str, int, float)) and _NAME.fullmatch(name):
        text = encodable(str(value).lower() if isinstance(value, bool) else str(value))
        if len(name) + 1 + len(quote(text, safe="")) <= _LONGEST:
            return text
    if name not in _reported and len(_reported) < 100:
        _reported.add(name)
        _log.warning(
            "The bound field %r can't go to other services: baggage takes texts and numbers of up "
            "to %d bytes, under names without spaces",
            name,
            _LONGEST,
        )
    return None
