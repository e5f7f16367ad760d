# SPDX-License-Identifier: Apache-2.0
"""Shortcuts: functions that replace the dispatch of an event while one handler does all the work.

A shortcut takes a handle's keywords, or a span's duration, so that no mappings are built. It only
handles the usual case, and passes anything else to the general path before it has changed anything.

The router drops a handle's shortcuts whenever it publishes the handle's entries. Another thread may
be installing one at that moment, so a shortcut also checks that its entries and its policy are
still current. Its reference to the entries makes a bridge's replacement wait for it to return.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from heliograph._core.handlers import AttachedHandler
from heliograph._core.policy import Policy
from heliograph._core.values import EMPTY


class ShortcutRequest:
    """What a handler needs to know in order to build a shortcut.

    Attributes:
        handle: The `Event` handle.
        entries: The shortcut is valid while this is the handle's `_entries`.
        policy: The shortcut is valid while this is the process's policy.
        measured: The keys of the measurements that a shortcut for a call receives as keywords. It
            is None for the end of a span, whose shortcut takes the duration and the metadata, and
            returns whether it has recorded them.
        outcome_keys: The general path must get the events in which one of these fields is present
            and not `Ok`, because the idle handlers need them.
        otherwise: For a call, the general path. For the end of a span, a function without arguments
            that the shortcut calls once it is no longer valid.
    """

    __slots__ = ("_owner", "entries", "handle", "measured", "otherwise", "outcome_keys", "policy")
    _owner: AttachedHandler

    def __init__(
        self,
        handle: Any,
        policy: Policy,
        measured: frozenset[str] | None,
        otherwise: Callable[..., None],
    ) -> None:
        self.handle: Any = handle
        self.entries: tuple[tuple[Any, Any, AttachedHandler], ...] = handle._entries
        self.policy: Policy = policy
        self.measured: frozenset[str] | None = measured
        self.outcome_keys: list[str] = []
        self.otherwise: Callable[..., None] = otherwise

    def build(self) -> Callable[..., Any] | None:
        """Return a shortcut if all handlers but one are idle, and that one offers a shortcut."""
        working = []
        for _, _, attached in self.entries:
            keys = None if attached.idle_keys is None else attached.idle_keys(self.handle.name)
            if keys is None:
                working.append(attached)
            else:
                self.outcome_keys += keys
        if len(working) != 1 or (specialize := working[0].specialize) is None:
            return None
        self._owner = working[0]
        try:
            return specialize(self)
        except Exception:  # noqa: BLE001 - a full stack, say; the general path reports such errors
            return None

    def report_failure(self, error: Exception) -> None:
        """Report an exception in the shortcut as a failure of its handler."""
        self._owner.handle_failure(error, self.handle.name, EMPTY, EMPTY)
