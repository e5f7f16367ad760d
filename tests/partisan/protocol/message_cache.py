# SPDX-License-Identifier: Apache-2.0
"""A minimal broadcast handler with predictable IDs, for testing Plumtree without topics."""

from __future__ import annotations

from heliograph.partisan.protocol.broadcast_handlers import BroadcastHandler, key_of
from heliograph.partisan.wire.messages import UNDEFINED


class MessageCache(BroadcastHandler):
    """Delivers each message once, caches `limit` of them and offers the latest `exchanged`."""

    def __init__(self, deliver, new_id, *, limit=4_096, exchanged=16, channel=UNDEFINED):
        self.channel = channel
        self._deliver, self._new_id = deliver, new_id
        self._limit, self._exchanged = limit, exchanged
        self._seen = set()
        self._cache = {}

    def __len__(self):
        return len(self._cache)

    def broadcast_data(self, broadcast):
        message_id = self._new_id()
        self._store(message_id, broadcast)
        return message_id, broadcast

    def merge(self, message_id, payload):
        if self.is_stale(message_id):
            return False
        self._store(message_id, payload)
        self._deliver(payload)
        return True

    def is_stale(self, message_id):
        return key_of(message_id) in self._seen

    def graft(self, message_id):
        return self._cache[key_of(message_id)][1]

    def exchange(self, peer):
        return [message_id for message_id, _ in self._cache.values()][-self._exchanged :]

    def _store(self, message_id, payload):
        self._seen.add(key_of(message_id))
        self._cache[key_of(message_id)] = message_id, payload
        if len(self._cache) > self._limit:
            del self._cache[next(iter(self._cache))]
