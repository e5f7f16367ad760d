# SPDX-License-Identifier: Apache-2.0
"""Mask the values of sensitive fields in the text of an exception that repeats them.

The values are remembered with the exception, because it propagates to the outer spans, and is
then logged. Nothing is recorded until an operation fails, and the exception is never modified.
"""

from __future__ import annotations

import json
import logging
import re
import sys
import weakref
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from traceback import StackSummary
from typing import Any, Final, NamedTuple

from heliograph import Error
from heliograph._core.context import bound
from heliograph._core.policy import record
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog.bound_redaction import shared_redactor
from heliograph.catalog.redaction import REDACTED, redact_text
from heliograph.plain import Limits, plain

_MAX_EXCEPTIONS: Final = 10_000
_MAX_CHARACTERS: Final = 4096  # of one exception's values; longer ones are checked, but not kept
_MAX_CHECKED_MESSAGE: Final = 32_768  # each line of a value takes a pass over the message
_PREFIX_LENGTH: Final = 16  # libraries often quote only the start of a long value
_START_LENGTH: Final = 128  # characters of a string that identify a truncated copy
_MAX_CHECKS: Final = 16  # of one exception; beyond that, all lines are masked
_MAX_TEXTS: Final = 1000  # each one takes a pass over the text; beyond that, only frames remain
_LIMITS: Final = Limits(depth=32, items=1024, text=sys.maxsize)
_OMITTED_ITEMS: Final = lazy_pattern(r"(?:… )?\d+ more")  # how `plain` ends a truncated container
_MAX_LOGGED_DEPTH: Final = 3  # reaches into a list of pairs in a record's arguments
# Masking a shorter value would reveal it, as in `not *** valid grade`, so its whole line is masked.
_MIN_VALUE_LENGTH: Final = 6
# A shorter text is only replaced as a whole word, because it would match parts of unrelated ones.
_MIN_SUBSTRING_LENGTH: Final = 4
# Masking a line number or a directory would reveal the value, and damage the stack trace.
_FRAME: Final = lazy_pattern(r'(?m)(^[ |]++File "[^"\n]*+", line \d++, in \S++$)')


class _Entry(NamedTuple):
    """What is remembered for an exception.

    Attributes:
        identity: The result of `identity_of`.
        lines: The lines of the sensitive values.
        checks: By the hash of a value that is too long to keep, the hashes of the message lines
            that don't quote it. Any other line is masked, including those of later exceptions.
    """

    identity: object
    lines: set[str]
    checks: dict[int, frozenset[int]]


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
    if values or bound():
        _remember(_chain_of(failure.reason if type(failure) is Error else failure), values)


def sensitive_texts(exception: object = None) -> Sequence[str]:
    """Return the texts to mask for an exception or a tuple of them, and the one being handled."""
    if (exception is None and sys.exception() is None) or not (_remembered or bound()):
        return ()
    chain = _chain_of(*exception if type(exception) is tuple else [exception], sys.exception())
    # The handled exception may outlive many bindings, as when a server runs in an `except` block.
    store = OrderedDict[int, _Entry]() if exception is None else _remembered
    _remember(chain, [], store)
    values: set[str] = set()
    checks: set[frozenset[int]] = set()
    for identity in map(identity_of, chain):
        for entry in filter(None, (_remembered.get(id(identity)), store.get(id(identity)))):
            values |= entry.lines
            checks.update([*entry.checks.values()])
    values |= set(map(redact_text, values))  # a log record's field is redacted before it is masked
    forms = {form for value in values for form in escaped_forms(value)}
    texts = {form for form in forms if len(form) >= _MIN_VALUE_LENGTH}
    if (short := forms - texts) or checks:
        for line in _message_lines(chain):
            is_clean = all(hash(line) in clean_lines for clean_lines in checks)
            if not is_clean or any(form in line for form in short):
                texts.update(escaped_forms(line), escaped_forms(redact_text(line)))
    return sorted(texts, key=len, reverse=True)  # one may contain another


def sensitive_texts_in(logged: logging.LogRecord, raised: object = None) -> Sequence[str]:
    """Return `sensitive_texts(raised)`, and the texts for the exceptions in a record's values.

    An exception from a future or from `asyncio.gather` is often logged without `exc_info`.
    """
    if not _remembered and not _sensitive_bound_values():  # most records need no search
        return ()
    exceptions = _find_exceptions([raised, *vars(logged).values()], _MAX_LOGGED_DEPTH)
    return sensitive_texts(tuple(exceptions) or sys.exception())


def _find_exceptions(values: Iterable[Any], depth: int) -> Iterator[BaseException]:
    for value in values:
        kind = type(value)
        if issubclass(kind, BaseException):
            yield value
        elif kind is Error:
            yield from _find_exceptions([value.reason], depth)
        elif depth and kind in (dict, list, tuple):
            yield from _find_exceptions([*value.values()] if kind is dict else value, depth - 1)


def mask_texts(text: str, sensitive: Sequence[str]) -> str:
    """Mask the result of `sensitive_texts` in a string, except in the locations of stack frames."""
    if not sensitive:
        return text
    parts = _FRAME.split(text)
    # A length limit may have truncated a copy, so a long string is also recognized by its start.
    matches = [quoted for quoted in sensitive if quoted[:_START_LENGTH] in text]
    if len(sensitive) > _MAX_TEXTS and matches:
        return "\n".join([*parts[1::2], REDACTED])
    for quoted in matches:
        parts[::2] = [replace_text(part, quoted, REDACTED) for part in parts[::2]]
        if len(quoted) > _START_LENGTH:
            truncated = f"{re.escape(quoted[:_START_LENGTH])}.*"
            parts[::2] = [re.sub(truncated, REDACTED, part) for part in parts[::2]]
    return "".join(parts)


def _remember(
    chain: Sequence[BaseException],
    values: list[object],
    store: OrderedDict[int, _Entry] = _remembered,
) -> None:
    """Add these values and the sensitive bound fields to each exception of a chain.

    Each one needs them, because `except*` moves a group's members to a new group.
    """
    if not chain:
        return
    for value in *values, *_sensitive_bound_values():
        if texts := frozenset(map(str.strip, _texts_of(value))) - {""}:
            _remember_texts(chain, texts, store)


def _remember_texts(
    chain: Sequence[BaseException], texts: frozenset[str], store: OrderedDict[int, _Entry]
) -> None:
    """Keep the lines of one value or, if they are too long, check the messages for them."""
    entries = []
    for identity in map(identity_of, chain):
        entries.append(store.setdefault(id(identity), _Entry(identity, set(), {})))
        if len(store) > _MAX_EXCEPTIONS:
            store.popitem(last=False)
    if all(hash(texts) in entry.checks for entry in entries):
        return
    lines = {line for text in texts for line in _revealing_lines(text)}
    if all(sum(map(len, entry.lines | lines)) <= _MAX_CHARACTERS for entry in entries):
        for entry in entries:
            entry.lines.update(lines)
    else:
        clean_lines = _hash_clean_lines(chain, texts, lines)
        for entry in entries:
            if len(entry.checks) < _MAX_CHECKS:
                entry.checks[hash(texts)] = clean_lines
            else:
                entry.checks[0] = frozenset()  # no line is known to be clean


def _hash_clean_lines(
    chain: Sequence[BaseException], texts: frozenset[str], lines: set[str]
) -> frozenset[int]:
    """Return the hashes of the message lines that contain no prefix or line of the value."""
    message = "\n".join(line for line in _message_lines(chain) if len(line) <= _MAX_CHECKED_MESSAGE)
    if len(message) > _MAX_CHECKED_MESSAGE or any(map(_OMITTED_ITEMS.fullmatch, texts)):
        return frozenset()
    parts = {text[:_PREFIX_LENGTH] for text in texts}
    parts.update(line for line in lines if len(line) <= len(message))
    quoted = {form for part in parts for form in escaped_forms(part) if form in message}
    clean = [line for line in _lines_of(message) if not any(form in line for form in quoted)]
    return frozenset(map(hash, clean))


def _sensitive_bound_values() -> list[object]:
    if not (fields := bound()):
        return []
    return [fields[name] for name in shared_redactor.rules().withheld(fields, exported=False)]


def _chain_of(*exceptions: object) -> list[BaseException]:
    """Return the exceptions with their causes, contexts and members, each only once."""
    chain: dict[int, BaseException] = {}
    pending: list[Any] = [*exceptions]
    while pending:
        link = pending.pop()
        if issubclass(type(link), BaseException) and id(link) not in chain:
            chain[id(link)] = link
            members = link.exceptions if isinstance(link, BaseExceptionGroup) else ()
            pending += [link.__cause__, link.__context__, *members]
    return list(chain.values())


def _texts_of(value: object) -> Iterator[str]:
    """Yield the ways in which a message may print a value, or a part of it."""
    with suppress(Exception):  # then the message can't have printed it either
        if not isinstance(value, bool | BaseException | StackSummary | None):
            simplified = plain(value, _LIMITS)
            if isinstance(simplified, dict | list):
                yield from _long_items(simplified)
            else:
                yield from (str(simplified), str(value))


def _long_items(value: object) -> Iterator[str]:
    """Yield the items at any depth. A short one, such as a count of 1, is in most messages."""
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _long_items(item)
    elif len(str(value)) >= _MIN_VALUE_LENGTH:
        yield str(value)


def _message_lines(chain: Iterable[BaseException]) -> Iterator[str]:
    """Yield the lines in which a stack trace or a library may print the exceptions."""
    for link in chain:
        with suppress(Exception):  # a broken __str__ can raise anything
            for part in *getattr(link, "__notes__", ()), link:
                yield from _lines_of(str(part))
            source = link.text if isinstance(link, SyntaxError) else None
            yield from _lines_of(f"{link!r}\n{source or ''}")


def _revealing_lines(text: str) -> Iterator[str]:
    """Yield a value's lines, except for punctuation such as `}`, which many messages contain."""
    for line in _lines_of(text):
        if len(line) >= _MIN_VALUE_LENGTH or line == text or any(map(str.isalnum, line)):
            yield line


def _lines_of(text: str) -> Iterator[str]:
    """Yield the lines of a string, because the stack trace of a group indents each of them."""
    return filter(None, map(str.strip, text.splitlines()))


def identity_of(exception: BaseException) -> object:
    """Return an object that identifies the exception even after its address has been reused."""
    try:
        return weakref.ref(exception)  # Python returns the same reference while that one exists
    except TypeError:  # built-in exceptions don't support weak references
        return vars(exception)


def escaped_forms(text: str) -> list[str]:
    """Return a string as it is, and as it appears inside a `repr` or a JSON string."""
    quoted = [repr(text), ascii(text), json.dumps(text), json.dumps(text, ensure_ascii=False)]
    # `repr` only escapes apostrophes if there is a double quote, which may be in another line.
    return [text, *[form[1:-1] for form in quoted], repr(f'{text}"')[1:-2]]


def replace_text(body: str, text: str, replacement: str) -> str:
    """Replace a substring, but a very short one only as a whole word."""
    if len(text) >= _MIN_SUBSTRING_LENGTH:
        return body.replace(text, replacement)
    return re.sub(rf"(?<![^\W_]){re.escape(text)}(?![^\W_])", lambda _: replacement, body)
