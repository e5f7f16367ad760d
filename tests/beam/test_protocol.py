# SPDX-License-Identifier: Apache-2.0
"""What a node could send that is no sense: it costs an event or the connection, nothing more."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph import Telemetry
from heliograph.beam import BeamError
from heliograph.beam.distribution.cookies import Cookie
from heliograph.beam.distribution.distribution_protocol import (
    control,
    epmd_request,
    handshake,
    no_process,
    node_port,
    parse,
)
from heliograph.beam.event_plan import Plan
from heliograph.beam.received_events import EventReceiver
from heliograph.catalog import load
from heliograph.erlang import Atom, decode_next, encode
from heliograph.erlang.errors import DecodeError
from tests.beam.erlang_nodes import SHOP_CATALOG

TERMS = st.recursive(
    st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.binary(max_size=20)
    | st.booleans()
    | st.sampled_from([Atom(each) for each in ("", "ok", "error", "nil", "Elixir.A", "message")]),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.lists(inner, max_size=4).map(tuple)
        | st.dictionaries(st.sampled_from([Atom("__struct__"), Atom("message")]), inner, max_size=3)
    ),
    max_leaves=12,
)


@given(st.binary(max_size=60))
def test_epmd_answers_a_port_or_none(answer: bytes) -> None:
    assert node_port(answer) is None or 0 <= node_port(answer) <= 0xFFFF


def test_epmd_is_asked_for_the_name_alone() -> None:
    assert epmd_request("shop") == b"\0\x05zshop"
    assert node_port(b"\x77\0\x1f\x90\x4d\0\0\x06\0\x05\0\x04shop\0\0") == 8080
    assert node_port(b"\x77\x01") is None


@pytest.mark.medium
@given(st.lists(st.binary(max_size=40), min_size=3, max_size=3), st.integers(0, 2))
def test_a_handshake_of_nonsense_is_refused(packets: list[bytes], honest: int) -> None:
    first = [b"snamed:\0\x03a@b\0\0\0\x01", b"N" + bytes(16) + b"\0\x03c@d"]
    steps = handshake("here", Cookie("x"), 1)
    next(steps)

    with pytest.raises(BeamError):  # noqa: PT012 - any of them may raise
        for packet in [*first[:honest], *packets]:
            steps.send(packet)


@given(st.binary(min_size=1, max_size=80))
def test_a_frame_of_nonsense_raises_value_errors_alone(payload: bytes) -> None:
    for each in (payload, b"p" + payload, b"p\x83" + payload):
        with contextlib.suppress(ValueError):
            parse(each)


@pytest.mark.medium
@given(TERMS)
def test_every_control_message_gets_an_answer_or_none(term: object) -> None:
    operation = term if isinstance(term, tuple) else (19, term, 1, 2)

    assert no_process(operation) is None or no_process(operation)[4:6] == b"p\x83"


@pytest.mark.thorough
@given(TERMS, TERMS, TERMS, TERMS, st.booleans())
def test_an_event_of_nonsense_is_executed_or_counted(a, b, c, d, nearly: bool) -> None:
    catalog = load(SHOP_CATALOG)
    plan = Plan(catalog, catalog.select("**"), {"shop.whole": "shop.payment"})
    intake = EventReceiver(plan, Telemetry())
    count = len(plan.routes)

    for number in range(count):
        route = plan.routes[number]
        values = [
            each
            for _, each in zip(
                [*route.measurements, *route.metadata], [a, b, c, d] * 4, strict=False
            )
        ]
        intake.take(encode((number, b"<0.1.0>", values) if nearly else (a, b, c)))

    # An event can be executed, and have a value that cannot be read.
    assert intake.counts["executed"] <= count <= intake.counts.total()


def test_a_term_is_followed_by_another() -> None:
    data = encode([1]) + encode(Atom("x"))

    first, after = decode_next(data)

    assert (first, decode_next(data, after)) == ([1], (Atom("x"), len(data)))
    for broken, start, reason in (
        (data, len(data), "unexpected end of data inside"),
        (data, 1, "starts with byte 131"),
        (b"\x83m\0\0\0\x09", 0, "unexpected end of data inside"),
        (b"\x83" + b"l\0\0\0\1" * 200, 0, "nested deeper"),
    ):
        with pytest.raises(DecodeError, match=reason):
            decode_next(broken, start)


def test_empty_string_is_sent_as_an_empty_binary() -> None:
    assert control((6, ""), ("",)) == control((6, b""), (b"",))
