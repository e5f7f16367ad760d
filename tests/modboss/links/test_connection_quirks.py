# SPDX-License-Identifier: Apache-2.0
"""Detection of device quirks from sequences of closed connections."""

from __future__ import annotations

from typing import NamedTuple

import pytest

from heliograph.modboss._links.connection_quirks import ConnectionQuirks


class Closed(NamedTuple):
    """A connection that the device has closed."""

    requests: int
    responses: int
    idle: float = 0.1
    delay: float = 0.0
    """The seconds that the link waited before its first request."""
    explained: bool = False


UNANSWERED = Closed(1, 0)
ONE_RESPONSE = Closed(1, 1)


@pytest.mark.parametrize(
    ("connections", "closes_after_response"),
    [
        pytest.param([ONE_RESPONSE], False, id="one may be a coincidence"),
        pytest.param([ONE_RESPONSE, Closed(1, 1, explained=True)], True, id="closes after one"),
        pytest.param([ONE_RESPONSE, Closed(2, 2), ONE_RESPONSE], False, id="not in a row"),
        pytest.param([ONE_RESPONSE, Closed(1, 1, idle=60)], False, id="closes when idle"),
        pytest.param(
            [
                UNANSWERED,
                Closed(1, 0, delay=1.2),
                Closed(1, 0, delay=5.5),
                Closed(1, 0, delay=0.0),
                Closed(9, 9, delay=1.2),
            ],
            False,
            id="never responds: each delay is tried in turn",
        ),
        pytest.param(
            [
                UNANSWERED,
                Closed(9, 9, delay=1.2),
                Closed(1, 0, delay=0.0, explained=True),
                Closed(9, 9, delay=1.2),
            ],
            False,
            id="needs the delay: confirmed by one connection without it",
        ),
        pytest.param(
            [UNANSWERED, Closed(9, 9, delay=1.2), Closed(9, 9), Closed(9, 9)],
            False,
            id="had another reason: the delay is dropped",
        ),
        pytest.param(
            [
                Closed(9, 9),
                *[UNANSWERED] * 8,
                Closed(1, 0, delay=1.2),
                Closed(9, 9, delay=5.5),
                Closed(1, 0, delay=0.0, explained=True),
                Closed(9, 9, delay=5.5),
            ],
            False,
            id="used to respond immediately, and now needs a delay",
        ),
        pytest.param([Closed(0, 0), Closed(0, 0)], False, id="closed without a request"),
    ],
)
def test_quirks_are_detected_from_disconnects(
    connections: list[Closed], closes_after_response: bool
) -> None:
    quirks = ConnectionQuirks()
    observed = []
    for connection in connections:
        delay = quirks.next_connect_delay(reads=True)
        quirks.closed_by_device(connection.requests, connection.responses, connection.idle)
        quirks.ended(connection.responses)
        observed.append(connection._replace(delay=delay, explained=quirks.explains_disconnect))
    assert observed == connections
    assert quirks.closes_after_response == closes_after_response


def test_write_never_skips_the_connect_delay() -> None:
    quirks = ConnectionQuirks()
    quirks.next_connect_delay(reads=True)
    quirks.closed_by_device(1, 0, 0.1)
    quirks.ended(0)
    quirks.ended(1)
    assert quirks.next_connect_delay(reads=False) == 1.2
    assert quirks.next_connect_delay(reads=True) == 0
