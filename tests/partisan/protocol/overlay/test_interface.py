# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

from collections.abc import Mapping

from heliograph.partisan import overlay as on
from heliograph.partisan.overlay import Custom, Effect, Input, Overlay
from heliograph.partisan.wire import Atom, NodeSpec, Term, decode, encode
from heliograph.partisan.wire._messages import FORWARD, MANAGER, Unknown, parse
from tests.partisan.protocol.overlay.support import node_spec


class RejectingOverlay(Overlay):
    """Disconnects from every node that sends it a message."""

    spec = node_spec(0)
    neighbors: Mapping[Atom, NodeSpec] = {}

    def handle(self, happened: Input, now: int) -> list[Effect]:
        return (
            [on.Hangup(happened.peer or self.spec.name, "refused")]
            if isinstance(happened, on.Received)
            else []
        )

    def state(self) -> Term:
        return Atom("hermit")


def test_received_delegates_to_handle() -> None:
    message = Custom(Atom("hello"))

    assert RejectingOverlay().received(node_spec(1).name, message, 0) == [
        on.Hangup(node_spec(1).name, "refused")
    ]


def test_custom_message_round_trips() -> None:
    message = Custom((Atom("hello"), 1, b"x"))

    received = parse(decode(encode(message.term())))

    assert isinstance(received, Unknown)
    assert Custom.of(received) == message
    assert Custom.of(message) is message


def test_other_messages_are_not_parsed_as_custom() -> None:
    assert Custom.of(Unknown((Atom("hello"), 1), "")) is None
    assert Custom.of(Unknown((FORWARD, MANAGER, (Atom("x"), 1)), "")) is None
