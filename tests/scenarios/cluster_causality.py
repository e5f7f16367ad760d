# SPDX-License-Identifier: Apache-2.0
"""Checks causal delivery against the happens-before relation.

A message precedes another if the sender of the second had sent or received the first, or a message
that the first precedes. The oracle stores those sets, so it shares no logic with vector clocks.
"""

from collections import defaultdict


class CausalOracle:
    def __init__(self, check):
        self._check = check
        self._predecessors = {}
        # These map an incarnation to messages.
        self._past = defaultdict(set)
        self._held = defaultdict(set)
        self._overtaken = defaultdict(dict)

    def on_send(self, message):
        self._predecessors[message] = frozenset(self._past[message.sender])

    def on_accepted(self, message):
        self._past[message.sender].add(message)

    def on_receipt(self, receiver, message):
        self._held[receiver].add(message)

    def on_arrival(self, receiver, message, may_skip):
        """Check a message that enters an inbox.

        Overtaking a predecessor is only a violation once that predecessor arrives after all.
        `may_skip(predecessor)` returns whether the receiver was entitled to stop waiting for it.
        """
        successor = self._overtaken[receiver].get(message)
        self._check(successor is None, "causal-order", f"{successor} overtook {message}")
        predecessors = self._predecessors[message]
        for predecessor in predecessors:
            is_missing = predecessor.to == receiver.name and receiver not in predecessor.arrived
            if is_missing and (predecessor in self._held[receiver] or not may_skip(predecessor)):
                self._overtaken[receiver].setdefault(predecessor, message)
        self._past[receiver] |= {message, *predecessors}

    def is_anything_missing(self, receiver):
        """Return whether a node has a reason to wait: a message for it is lost or in flight."""
        return any(
            message.to == receiver.name
            and not message.rejected
            and not message.read_by
            and message not in self._held[receiver]
            for message in self._predecessors
        )
