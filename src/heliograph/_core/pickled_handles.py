# SPDX-License-Identifier: Apache-2.0
"""Pickles a handle together with its catalog, whose module the receiver may never import.

The pickle calls `heliograph.declare` and then looks up the handle. It refers to nothing in this
module, so that other releases of heliograph can load it. Equal catalogs give equal pickles,
because schedulers and caches identify a task by its bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import lru_cache
from operator import getitem
from typing import Any, Final
lazy from hashlib import sha256

from heliograph._argument_checks import SPAN_STAGES
from heliograph._core import declared_catalogs
from heliograph._core.declared_catalogs import PICKLED, declare, declares, is_typed
from heliograph._core.policy import Policy, declare_policy, record

type _Catalog = Mapping[str, Any]

_MAX_CACHED_EVENTS: Final = 1024
# The parts of a policy that describe the sender's files, and those that apply to all events.
_LOCAL_PARTS: Final = frozenset({"unreadable", "locations"})
_GLOBAL_PARTS: Final = frozenset(
    {
        "sensitive_context",
        "sensitive_bindings",
        "sensitive_attributes",
        "unexported_context",
        "unexported_bindings",
        "public_context",
        "context_attributes",
    }
)


class _Call:
    """A call that is made when this object is unpickled."""

    def __init__(self, function: Callable[..., object], *arguments: object) -> None:
        self._function = function
        self._arguments = arguments

    def __reduce__(self) -> tuple[object, ...]:
        return self._function, self._arguments


class _Source:
    """A catalog of this process. It is compared by identity, so that it can be a cache key."""

    def __init__(self, catalog: _Catalog) -> None:
        self.catalog = catalog

    def __hash__(self) -> int:
        return id(self.catalog)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Source) and other.catalog is self.catalog


def reduce_handle(find: Callable[[str], object], name: str, event: str) -> tuple[object, ...]:
    """Return the result of a handle's `__reduce__`.

    Args:
        find: Returns the handle for `name`.
        name: The event's name or the span's prefix.
        event: The handle's event, or one of its span's events.
    """
    if event not in record.policy.events:
        return find, (name,)
    files = [serialize() for serialize in declared_catalogs.loaded.copy().values()]
    modules = filter(is_typed, declared_catalogs.declared.copy().values())
    sources = tuple(map(_Source, [*files, *modules]))  # as in an export, a file comes first
    calls = _declarations(record.policy, sources).for_event(event)
    return getitem, ((*calls, _Call(find, name)), -1)


class _Declarations:
    """The calls that declare this process's catalogs in another one.

    Handles share these objects, so a pickle with many handles contains each catalog only once.
    """

    def __init__(self, policy: Policy, sources: tuple[_Source, ...]) -> None:
        self._policy = policy
        self._sources = sources
        self._calls: dict[_Source, _Call] = {}
        self.for_event = lru_cache(_MAX_CACHED_EVENTS)(self._build_calls)

    def _build_calls(self, event: str) -> list[_Call]:
        owners = [source for source in self._sources if declares(source.catalog, event)]
        if not owners:  # the catalog is built in or standalone, or only another version has it
            span, _, stage = event.rpartition(".")
            names = set(_names_of_span(span)) if stage in SPAN_STAGES else {event}
            return [_Call(declare_policy, _select_policy(self._policy, names))]
        return [self._declare(source) for source in self._with_related(owners[0])]

    def _with_related(self, first: _Source) -> list[_Source]:
        """Return a catalog, and all those that metrics connect to it."""
        related = [first]
        names = {first.catalog["catalog"]}
        for member in related:  # grows during the loop
            for other in self._sources:
                if other.catalog["catalog"] not in names and (
                    _measures(member.catalog, other.catalog)
                    or _measures(other.catalog, member.catalog)
                ):
                    related.append(other)
                    names.add(other.catalog["catalog"])
        return related

    def _declare(self, source: _Source) -> _Call:
        if source not in self._calls:
            self._calls[source] = _Call(declare, _copy_for_pickle(source.catalog, self._policy))
        return self._calls[source]


_declarations: Final = lru_cache(1)(_Declarations)


def _measures(catalog: _Catalog, other: _Catalog) -> bool:
    """Return whether a metric of `catalog` uses an event or a span of `other`."""
    for metric in catalog["metrics"].values():
        for key in "event", "ended_by", "expired_by":
            names = metric.get(key, ())
            for name in [names] if isinstance(names, str) else names:
                if name in other["spans"] or declares(other, name):
                    return True
    return False


def _copy_for_pickle(catalog: _Catalog, policy: Policy) -> _Catalog:
    """Return a catalog that also withholds what its other versions and other catalogs do here."""
    names = set(catalog["events"]).union(*map(_names_of_span, catalog["spans"]))
    declarations = {**catalog["policy"], **_select_policy(policy.merge(catalog["policy"]), names)}
    for part in PICKLED, "declared_measurements", "declared_metadata":  # the receiver derives keys
        declarations.pop(part, None)
    copy = {**catalog, "policy": declarations}
    declarations[PICKLED] = sha256(ascii(copy).encode()).hexdigest()
    return copy


def _names_of_span(span: str) -> Iterator[str]:
    yield span
    yield from (f"{span}.{stage}" for stage in SPAN_STAGES)


def _select_policy(policy: Policy, names: Collection[str]) -> dict[str, Any]:
    """Return the declarations that apply to these events and spans, as plain data."""
    selected: dict[str, Any] = {}
    for part, entries in vars(policy).items():
        if part in _LOCAL_PARTS:
            continue
        keys = sorted(key for key in entries if part in _GLOBAL_PARTS or key in names)
        if keys and isinstance(entries, Mapping):
            selected[part] = {key: _to_plain(entries[key]) for key in keys}
        elif keys:
            selected[part] = keys
    return selected


def _to_plain(entry: Collection[str]) -> object:
    return dict(sorted(entry.items())) if isinstance(entry, Mapping) else sorted(entry)
