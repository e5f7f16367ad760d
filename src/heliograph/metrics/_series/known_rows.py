# SPDX-License-Identifier: Apache-2.0
"""The index of the rows that generated code may update without holding the table's lock.

With the GIL, CPython only switches threads, or runs a signal handler or a finalizer, at a call or
at the end of a loop, and a line tracer adds a call at the start of each line. Generated code looks
up a row here and updates it in a single line that has neither a call nor a loop, so the update is
atomic. In turn, code that holds the lock must:

*   read a row's numbers in one step, such as a slice, and
*   `withdraw` a row before it resets, moves or removes it. Updates then wait for the lock.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from heliograph.metrics._aggregators import Row
from heliograph.metrics._series.update_statements import tuple_expression

ARE_LINES_ATOMIC: Final = sys.implementation.name == "cpython" and not sys.abi_info.free_threaded
"""Whether the above holds. Otherwise, generated code takes the lock for every update.

The state of the GIL wouldn't tell, because a free-threaded build enables it during some imports."""

# Two lookups are faster than building and hashing a pair. Deeper nesting takes too much memory.
_NESTED_KEY_LENGTH: Final = 2


def lookup_expression(index: str, parts: Sequence[str]) -> str:
    """Return the source that looks up a row in `KnownRows.index`, or raises `KeyError`.

    `parts` are the expressions for the components of its key, with "" for a missing tag.
    """
    if len(parts) == _NESTED_KEY_LENGTH:
        return f"{index}[{parts[0]}][{parts[1]}]"
    return f"{index}[{parts[0] if len(parts) == 1 else tuple_expression(parts)}]"


class KnownRows:
    """A subset of a table's rows. The caller of each method holds the table's lock."""

    def __init__(self, rows: Mapping[tuple[Any, ...], Row]) -> None:
        self.index: Final[dict[Any, Any]] = {}
        self._rows = rows
        self._withdrawals = 0

    def add(self, key: tuple[Any, ...], row: Row) -> None:
        """Index one of the table's rows."""
        if self._withdrawals:  # a signal handler or a finalizer has interrupted `withdraw`'s block
            return
        branch, leaf = _split_key(key)
        node = self.index if branch is None else self.index.setdefault(branch, {})
        node[leaf] = row
        if self._rows.get(key) is not row:  # one of them has just removed the row
            self._discard(key)

    @contextmanager
    def withdraw(self, keys: Iterable[tuple[Any, ...]] | None = None) -> Iterator[None]:
        """Remove some rows from the index, or all of them. No row is added until the block ends."""
        before = self._withdrawals
        try:
            self._withdrawals = before + 1
            if keys is None:
                self._clear()
            for key in keys or ():
                self._discard(key)
            yield
        finally:
            self._withdrawals = before

    def _clear(self) -> None:
        # A lookup can be suspended between the two levels, if a tag is a lazy proxy for a string.
        for node in [*self.index.values()]:
            if isinstance(node, dict):
                node.clear()
        self.index.clear()

    def _discard(self, key: tuple[Any, ...]) -> None:
        branch, leaf = _split_key(key)
        node = self.index if branch is None else self.index.get(branch, {})
        node.pop(leaf, None)
        if not node:
            self.index.pop(branch, None)


def _split_key(key: tuple[Any, ...]) -> tuple[Any, Any]:
    """Return the key of a row's nested dict, or None if it has none, and the row's own key."""
    if None in key:
        key = tuple(["" if part is None else part for part in key])
    if len(key) == _NESTED_KEY_LENGTH:
        return key[0], key[1]
    return None, key[0] if len(key) == 1 else key
