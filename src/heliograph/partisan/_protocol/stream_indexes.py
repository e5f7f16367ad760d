# SPDX-License-Identifier: Apache-2.0
"""Allocates the indexes of a node's outgoing streams, and reuses them once they run out.

A receiver that still remembers an index would take a new stream's messages for duplicates. It keeps
up to `DeliveryConfig.incoming_streams` streams per sender, and evicts the refused ones first. A
refused stream is therefore gone after that many further refusals, whereas one that the sender has
abandoned can stay for as long as the receiver runs.

Each pass over the indexes skips those that were in use, or possibly remembered, when it began.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from heliograph.partisan._protocol.heliograph_marks import MAX_STREAM_INDEX, read_stream_index

_MIN_HISTORY: Final = 8_192
"""Twice the default `incoming_streams`, because a peer may keep more streams than this node."""
_MAX_FORMER_PEERS: Final = 4_096
_MAX_FORMER_INDEXES: Final = 1_048_576
"""Limits on the histories that are kept in case former peers return without having restarted."""


@dataclass(slots=True)
class _History:
    """The latest indexes that this node has stopped using with one incarnation of a peer."""

    refused: array[int] = field(default_factory=lambda: array("I"))
    abandoned: array[int] = field(default_factory=lambda: array("I"))


class StreamIndexes:
    """The stream indexes of one node. Peers are identified by their incarnations.

    Args:
        incoming_streams: How many streams a peer is expected to remember.
        numbers_in_use: Returns a message number of each stream that the node still refers to.
    """

    def __init__(self, incoming_streams: int, numbers_in_use: Callable[[], Iterable[int]]) -> None:
        self._history_length = max(2 * incoming_streams, _MIN_HISTORY)
        self._numbers_in_use = numbers_in_use
        self._last_index = 0
        self._reserved: bytearray | None = None  # 1 for each index that this pass skips
        self._current: dict[int, _History] = {}
        self._former: dict[int, _History] = {}  # oldest first

    def allocate(self) -> int:
        """Return an index that neither this node nor any of its peers associates with a stream.

        Raises:
            OverflowError: Hundreds of current peers each remember thousands of streams.
        """
        start = self._last_index + 1
        index = start if self._reserved is None else self._reserved.find(0, start)
        if not 0 < index <= MAX_STREAM_INDEX:
            self._reserved = self._find_reserved()
            index = self._reserved.find(0, 1)
            if index < 0:
                raise OverflowError("peers remember all stream indexes: restart the node")
        self._last_index = index
        return index

    def _find_reserved(self) -> bytearray:
        reserved = bytearray(MAX_STREAM_INDEX + 1)
        for number in self._numbers_in_use():
            reserved[read_stream_index(number)] = 1
        for history in chain(self._current.values(), self._former.values()):
            for index in chain(history.refused, history.abandoned):
                reserved[index] = 1
        return reserved

    def record_refused(self, incarnation: int, base: int) -> None:
        """Record that a peer has closed a stream with a refusal."""
        history = self._current.setdefault(incarnation, self._pop_history(incarnation))
        history.refused.append(read_stream_index(base))
        del history.refused[: -self._history_length]

    def record_abandoned(self, incarnation: int, bases: list[int]) -> None:
        """Record that this node has stopped using all of its streams to a peer."""
        history = self._pop_history(incarnation)
        history.abandoned.extend(map(read_stream_index, bases))
        del history.abandoned[: -self._history_length]
        if not history.abandoned and not history.refused:
            return
        self._former[incarnation] = history
        total = sum(len(kept.refused) + len(kept.abandoned) for kept in self._former.values())
        while len(self._former) > _MAX_FORMER_PEERS or total > _MAX_FORMER_INDEXES:
            oldest = self._former.pop(next(iter(self._former)))
            total -= len(oldest.refused) + len(oldest.abandoned)

    def record_connected(self, incarnation: int) -> None:
        """Keep the history of a former peer that has returned for as long as it stays."""
        if incarnation in self._former:
            self._current[incarnation] = self._former.pop(incarnation)

    def _pop_history(self, incarnation: int) -> _History:
        history = self._current.pop(incarnation, None) or self._former.pop(incarnation, None)
        return history or _History()
