# SPDX-License-Identifier: Apache-2.0
"""Records what one incarnation of a node reports, and checks that its telemetry is consistent."""

import math
import time
from collections import Counter, defaultdict

from tests.scenarios.cluster_nodes import short_name

TOTALS = ("queue.delivered", "queue.retransmitted")
BACKLOGS = ("queue.", "inbox.depth", "inbox.idle", "connection.paused")


class EventLog:
    def __init__(self, check):
        started_at = time.monotonic()
        self.closed_at = defaultdict(float)
        """When a connection last closed, by peer, and by peer, side and channel."""
        self.lost_at = defaultdict(lambda: started_at)
        """Since when each peer has been down or not a neighbor, or infinity while it is up."""
        self.forced_at = 0
        self.dropped = Counter()
        """The number of dropped messages, by reason."""
        self.unread_count = 0
        """The number of `ack=True` messages that it reported as unread when it stopped."""
        self._check = check
        self._open_sockets = set()
        self._totals = Counter()
        self._backlogs = {}

    def record(self, event, measurements, metadata):
        self._check(min(measurements.values(), default=0) >= 0, "negative-measurement", event)
        match event:
            case "socket.connect" if "socket" in metadata:
                self._open_sockets.add(metadata["socket"])
            case "socket.close":
                self._open_sockets.discard(metadata.get("socket"))
                peer = short_name(metadata.get("peer", ""))
                self.closed_at[peer] = time.monotonic()
                self.closed_at[peer, metadata["side"], metadata.get("channel")] = time.monotonic()
            case "membership.peer.down" | "membership.neighbor.down":
                peer = short_name(metadata["name"])
                self.lost_at[peer] = min(self.lost_at[peer], time.monotonic())
            case "membership.peer.up" | "membership.neighbor.up":
                self.lost_at[short_name(metadata["name"])] = math.inf
            case "membership.peer.channel.up":
                self.lost_at[short_name(metadata["peer"])] = math.inf
            case "message.forced":
                self.forced_at = time.monotonic()
            case "message.unread":
                self.unread_count += measurements["count"]
            case "message.dropped":
                self.dropped[metadata["reason"]] += measurements["count"]
            case _ if event.startswith(TOTALS):
                series = (event, *metadata.values())
                [total] = measurements.values()
                self._check(total >= self._totals[series], "total-decreases", series)
                self._totals[series] = total
            case _ if event.startswith(BACKLOGS):
                [self._backlogs[event, *metadata.values()]] = measurements.values()

    def backlogs(self):
        """Return the gauges of queued messages that were not zero at the last poll."""
        return {series: value for series, value in self._backlogs.items() if value}

    def check_stopped(self):
        self._check(not self._open_sockets, "socket-never-closes", self._open_sockets)
