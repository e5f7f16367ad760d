# SPDX-License-Identifier: Apache-2.0
"""What a link learns from connections that end; a table has how each of them went."""

from __future__ import annotations

from typing import NamedTuple

import pytest

from heliograph.modboss.links.connection_quirks import ConnectionQuirks


class Closed(NamedTuple):
    """A connection that the device has closed."""

    requests: int
    answers: int
    idle: float = 0.1
    pause: float = 0.0
    """The seconds that it had to wait before its first request."""
    explained: bool = False


UNANSWERED = Closed(1, 0)
ONE_ANSWER = Closed(1, 1)


@pytest.mark.parametrize(
    ("connections", "closes_after_response"),
    [
        pytest.param([ONE_ANSWER], False, id="one may be chance"),
        pytest.param([ONE_ANSWER, Closed(1, 1, explained=True)], True, id="closes after one"),
        pytest.param([ONE_ANSWER, Closed(2, 2), ONE_ANSWER], False, id="not in a row"),
        pytest.param([ONE_ANSWER, Closed(1, 1, idle=60)], False, id="closes when idle"),
        pytest.param(
            [
                UNANSWERED,
                Closed(1, 0, pause=1.2),
                Closed(1, 0, pause=5.5),
                Closed(1, 0, pause=0.0),
                Closed(9, 9, pause=1.2),
            ],
            False,
            id="never answers: each pause is tried in turn",
        ),
        pytest.param(
            [
                UNANSWERED,
                Closed(9, 9, pause=1.2),
                Closed(1, 0, pause=0.0, explained=True),
                Closed(9, 9, pause=1.2),
            ],
            False,
            id="needs the pause: found out by one connection without it",
        ),
        pytest.param(
            [UNANSWERED, Closed(9, 9, pause=1.2), Closed(9, 9), Closed(9, 9)],
            False,
            id="had another reason: the pause is given up",
        ),
        pytest.param(
            [
                Closed(9, 9),
                *[UNANSWERED] * 8,
                Closed(1, 0, pause=1.2),
                Closed(9, 9, pause=5.5),
                Closed(1, 0, pause=0.0, explained=True),
                Closed(9, 9, pause=5.5),
            ],
            False,
            id="has answered at once, and needs a pause from now on",
        ),
        pytest.param([Closed(0, 0), Closed(0, 0)], False, id="closed without a request"),
    ],
)
def test_quirks_are_detected_from_disconnects(
    connections: list[Closed], closes_after_response: bool
) -> None:
    quirks = ConnectionQuirks()
    found = []
    for each in connections:
        pause = quirks.next_connect_delay(reads=True)
        quirks.closed_by_device(each.requests, each.answers, each.idle)
        quirks.ended(each.answers)
        found.append(each._replace(pause=pause, explained=quirks.explains_disconnect))
    assert found == connections
    assert quirks.closes_after_response == closes_after_response


def test_a_write_is_never_the_one_that_tries_without_the_pause() -> None:
    quirks = ConnectionQuirks()
    quirks.next_connect_delay(reads=True)
    quirks.closed_by_device(1, 0, 0.1)
    quirks.ended(0)
    quirks.ended(1)
    assert quirks.next_connect_delay(reads=False) == 1.2
    assert quirks.next_connect_delay(reads=True) == 0
