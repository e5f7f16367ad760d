# SPDX-License-Identifier: Apache-2.0
"""Notices that a node is draining, after which its peers reject calls and requests themselves.

A call that crosses the closing connections gets no response, so its caller can't know whether it
has started. Callers that keep retrying during the drain would be certain to send some of those.

A notice has the form of a request's cancellation: `{refused, 0}` announces the drain, and
`{refused, 1}` revokes it. A request that arrives anyway gets the reply
`{{refused, Tag}, shutdown}`.
"""

from __future__ import annotations

import time
from typing import Final

from heliograph.partisan._channels import MEMBERSHIP_CHANNEL
from heliograph.partisan._protocol.base_core import NAMES, REFUSED
from heliograph.partisan._transport.framing import build_frame
from heliograph.partisan.wire import encode
from heliograph.partisan.wire._messages import Forward
lazy from heliograph.partisan._services.runtime import Runtime

DRAINING_REQUEST_ID: Final = 0
"""The request number that announces a drain."""
SERVING_REQUEST_ID: Final = 1
"""The request number that revokes that notice, because `leave` was canceled."""
_NOTICE_LIFETIME_S: Final = 30.0
"""Limits the damage of a lost revocation. Afterward, the draining node rejects calls itself."""


def announce(runtime: Runtime, notice: int) -> None:
    """Send `DRAINING_REQUEST_ID` or `SERVING_REQUEST_ID` to all connected heliograph nodes."""
    frame = build_frame(encode(Forward(NAMES, (REFUSED, notice)).term()))
    for peer in runtime.membership.present_peers():
        link = runtime.routes.link_to(peer, MEMBERSHIP_CHANNEL)
        if link is not None:
            link.write(frame)


class DrainingPeers:
    """The connected peers that have announced a drain."""

    def __init__(self) -> None:
        self._expires_at: dict[str, float] = {}

    def __contains__(self, peer: str) -> bool:
        return peer in self._expires_at and time.monotonic() < self._expires_at[peer]

    def add(self, peer: str) -> None:
        """Record a peer's notice."""
        self._expires_at[peer] = time.monotonic() + _NOTICE_LIFETIME_S

    def discard(self, peer: str) -> None:
        """Forget a peer's notice."""
        self._expires_at.pop(peer, None)
