# SPDX-License-Identifier: Apache-2.0
"""Find the values of sensitive fields that the text of an exception may repeat.

When an exception fails an operation or is logged, a `Mask` for each sensitive value of the event,
the open spans and the bound fields is remembered with it, because it propagates to outer spans and
is logged after those values are gone. Its causes and members get the masks too, whereas an
exception that was merely being handled only gets the texts that its message quotes. They are in a
table of the process's latest 10,000 exceptions, which are neither modified nor kept alive. Besides,
each thread or task keeps the values that it read last, so that it reads them once per exception.
"""

from __future__ import annotations

import logging
import sys
import weakref
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from enum import Enum
from typing import Any, Final, NamedTuple

from heliograph import Error
from heliograph._core.context import bound
from heliograph._core.policy import record
from heliograph._core.spans import sensitive_values_of_open_spans
from heliograph._plain import STRINGIFIED_TYPES
from heliograph._util.libraries import is_script_exit
from heliograph.catalog._redaction.bound_rules import shared_rules
from heliograph.catalog._redaction.lazy_values import INERT_TYPES, is_reading, read_guarded
from heliograph.catalog._redaction.value_masks import (
    MAX_CHARACTERS,
    Mask,
    create_mask,
    texts_to_mask,
)

_MAX_EXCEPTIONS: Final = 10_000
_MAX_LONG_VALUES: Final = 16  # of one exception; beyond that, all lines are masked
_MAX_LOGGED_DEPTH: Final = 3  # reaches into a list of pairs in a record's arguments
_SCALAR_TYPES: Final = (*INERT_TYPES, *STRINGIFIED_TYPES, Enum)
# A subclass may be lazy.
_CONTAINER_TYPES: Final = frozenset({dict, frozendict, list, tuple, set, frozenset})
_EVERY_LINE: Final = Mask(key=0, clean_lines=frozenset())


class _Entry(NamedTuple):
    """An exception's `identity_of`, and its masks by their key."""

    identity: object
    masks: dict[int, Mask]


class _Reading(NamedTuple):
    """The masks of some values for a chain of exceptions.

    Attributes:
        masks: By the address of the value, followed by those of the exceptions' identities.
        objects: Keeps those addresses from being reused.
    """

    masks: Mapping[tuple[int, ...], Mask]
    objects: Sequence[object]


_last_reading: Final = ContextVar[_Reading | None]("heliograph_last_reading", default=None)
# The key is the address of an exception's identity, which the entry keeps from being reused. Each
# update is one atomic call, so that neither threads nor forks need a lock.
_remembered: Final[OrderedDict[int, _Entry]] = OrderedDict()


def remember_values(
    failure: object, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
) -> None:
    """Remember an event's sensitive values with its exception, which may be inside an `Error`."""
    policy = record.policy
    values = [measurements.get(key) for key in policy.hidden_measurements(event)]
    values += [metadata.get(key) for key in policy.hidden_metadata(event)]
    values += _sensitive_bound_values()
    raised = [failure.reason if type(failure) is Error else failure]
    if values and (chain := _chain_of(raised)):
        _last_reading.set(None)  # a value may have changed since the exception was logged
        _remember(_read_masks(values, chain), raised, chain)
        _last_reading.set(None)  # a value may refer to the exception, and so to its frames


def remember_unrecorded(
    failure: object, event: str, measurements: Mapping[str, Any], metadata: Mapping[str, Any]
) -> None:
    """Like `remember_values`, but add those of the open spans, as recording the failure would."""
    remember_values(failure, event, measurements, metadata)
    reason = failure.reason if type(failure) is Error else failure
    if issubclass(type(reason), BaseException):
        sensitive_texts(reason)


def sensitive_texts(*exceptions: object) -> Sequence[str]:
    """Return the texts to mask in a log record or an exception's description.

    That covers the given exceptions, of which any may be None, and the one being handled.
    """
    values = sensitive_values_of_open_spans()
    if values and all(exception is None for exception in exceptions):
        # Reading an object can run a query, which a record without an exception shouldn't cause.
        values = [
            value
            for value in values
            if type(value) in _CONTAINER_TYPES or issubclass(type(value), _SCALAR_TYPES)
        ]
    values += _sensitive_bound_values()
    if "streamlit" in sys.modules:  # a rerun's message quotes what the user has entered
        values += map(str, filter(is_script_exit, _chain_of([*exceptions, sys.exception()])))
    if not (values or _remembered) or not (chain := _chain_of([*exceptions, sys.exception()])):
        return ()
    masks = _read_masks(values, chain)
    _remember(masks, exceptions, chain)
    return texts_to_mask([*masks, *_remembered_masks(chain)], chain)


def sensitive_texts_in(logged: logging.LogRecord, raised: object = None) -> Sequence[str]:
    """Return `sensitive_texts(raised)`, and the texts for the exceptions in a record's values.

    An exception from a future or from `asyncio.gather` is often logged without `exc_info`.
    """
    # Most records need no search.
    has_values = _remembered or sensitive_values_of_open_spans() or _sensitive_bound_values()
    if not (has_values or "streamlit" in sys.modules):
        return ()
    exceptions = [*find_exceptions([raised, *vars(logged).values()])]
    return sensitive_texts(*exceptions) if exceptions or sys.exception() is not None else ()


def handled_texts() -> Sequence[str]:
    """Return the texts to mask in an attribute or a status while an exception is being handled.

    Libraries set many attributes, so this remembers nothing, and only reads the bound values.
    """
    handled = sys.exception()
    if handled is None or not (_remembered or bound()) or is_reading():
        return ()
    chain = _chain_of([handled])
    masks = [*_read_masks(_sensitive_bound_values(), chain), *_remembered_masks(chain)]
    return texts_to_mask(masks, chain) if masks else ()


def identity_of(exception: BaseException) -> object:
    """Return an object that identifies the exception even after its address has been reused."""
    try:
        return weakref.ref(exception)  # Python returns the same reference while that one exists
    except TypeError:  # built-in exceptions don't support weak references
        return vars(exception)


# -- The values in scope --------------------------------------------------------------------------


def _sensitive_bound_values() -> list[object]:
    if not (fields := bound()):
        return []
    return [fields[name] for name in shared_rules.current().withheld(fields, exported=False)]


def _read_masks(values: Sequence[object], chain: Sequence[BaseException]) -> list[Mask]:
    """Return the values' masks. Reading a value can take milliseconds, or run a query."""
    # Spans often have an empty mapping, and testing anything else for emptiness may evaluate it.
    values = [value for value in values if value is not None and (type(value) is not dict or value)]
    if not values or is_reading():
        return [create_mask(value, chain) for value in values if type(value) in INERT_TYPES]
    identities = [*map(identity_of, chain)]
    by_key = {(id(value), *map(id, identities)): value for value in values}
    last = _last_reading.get()
    known = {} if last is None else last.masks
    masks = {
        key: known[key] if key in known else read_guarded(create_mask, value, chain)
        for key, value in by_key.items()
    }
    if not masks.keys() <= known.keys():
        _last_reading.set(_Reading(masks, [*values, *identities]))
    return [*masks.values()]


# -- The table ------------------------------------------------------------------------------------


def _remember(
    masks: Iterable[Mask], raised: Sequence[object], chain: Sequence[BaseException]
) -> None:
    """Add masks to the raised exceptions, and to those others of their chain that need them."""
    # Members need their own, because `except*` moves them to a new group. In contrast, a context
    # may be shared by all failures of a program that runs in an `except` block, and would fill up.
    raised_ids = set(map(id, _chain_of(raised, contexts=False)))
    for mask in masks:
        for link in chain:
            _add_mask(link, mask if id(link) in raised_ids else mask.limited_to(link), chain)


def _add_mask(exception: BaseException, mask: Mask, chain: Sequence[BaseException]) -> None:
    if not mask.texts and mask.clean_lines is None:
        return  # there is nothing to mask
    identity = identity_of(exception)
    masks = _remembered.setdefault(id(identity), _Entry(identity, {})).masks
    if len(_remembered) > _MAX_EXCEPTIONS:
        _remembered.popitem(last=False)
    others = [other for other in masks.copy().values() if other.key != mask.key]
    if mask.size + sum(other.size for other in others) > MAX_CHARACTERS:
        mask = mask.without_text(chain)
    if not mask.texts and sum(not other.texts for other in others) >= _MAX_LONG_VALUES:
        mask = _EVERY_LINE
    masks[mask.key] = mask


def _remembered_masks(chain: Iterable[BaseException]) -> Iterator[Mask]:
    for link in chain:
        if entry := _remembered.get(id(identity_of(link))):
            yield from entry.masks.copy().values()


# -- Finding exceptions ---------------------------------------------------------------------------


def _chain_of(exceptions: Iterable[object], *, contexts: bool = True) -> list[BaseException]:
    """Return the exceptions with their causes, members and contexts, each only once."""
    chain: dict[int, BaseException] = {}
    pending: list[Any] = [*exceptions]
    while pending:
        link = pending.pop()
        if issubclass(type(link), BaseException) and id(link) not in chain:
            chain[id(link)] = link
            members = link.exceptions if isinstance(link, BaseExceptionGroup) else ()
            pending += [link.__cause__, link.__context__ if contexts else None, *members]
    return list(chain.values())


def find_exceptions(
    values: Iterable[Any], depth: int = _MAX_LOGGED_DEPTH
) -> Iterator[BaseException]:
    """Yield the exceptions among some values, including those in results and containers."""
    for value in values:
        kind = type(value)
        if issubclass(kind, BaseException):
            yield value
        elif kind is Error:
            yield from find_exceptions([value.reason], depth)
        elif depth and kind in (dict, frozendict):
            yield from find_exceptions([*value.values()], depth - 1)
        elif depth and kind in (list, tuple):
            yield from find_exceptions(value, depth - 1)
