# SPDX-License-Identifier: Apache-2.0
"""Malformed data from a node only affects one event or the connection."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph import Telemetry
from heliograph.beam import BeamError
from heliograph.beam._distribution.cookies import Cookie
from heliograph.beam._distribution.distribution_protocol import (
    control,
    epmd_request,
    handshake,
    no_process,
    node_port,
    parse,
)
from heliograph.beam._event_plan import Plan
from heliograph.beam._received_events import EventReceiver
from heliograph.catalog import load
from heliograph.erlang import Atom, decode_next, encode
from heliograph.erlang.errors import DecodeError
from tests.beam.erlang_nodes import SHOP_CATALOG

TERMS = st.recursive(
    st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.binary(max_size=20)
    | st.booleans()
    | st.sampled_from(
        [Atom(candidate) for candidate in ("", "ok", "error", "nil", "Elixir.A", "message")]
    ),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.lists(inner, max_size=4).map(tuple)
        | st.dictionaries(st.sampled_from([Atom("__struct__"), Atom("message")]), inner, max_size=3)
    ),
    max_leaves=12,
)


@pytest.mark.medium
@given(st.binary(max_size=60))
def test_any_epmd_response_yields_a_valid_port_or_none(response: bytes) -> None:
    assert node_port(response) is None or 0 <= node_port(response) <= 0xFFFF


def test_epmd_request_is_encoded_and_response_is_decoded() -> None:
    assert epmd_request("shop") == b"\0\x05zshop"
    assert node_port(b"\x77\0\x1f\x90\x4d\0\0\x06\0\x05\0\x04shop\0\0") == 8080
    assert node_port(b"\x77\x01") is None


@pytest.mark.medium
@given(st.lists(st.binary(max_size=40), min_size=3, max_size=3), st.integers(0, 2))
def test_malformed_handshake_raises_beam_error(
    packets: list[bytes], valid_packet_count: int
) -> None:
    first = [b"snamed:\0\x03a@b\0\0\0\x01", b"N" + bytes(16) + b"\0\x03c@d"]
    steps = handshake("here", Cookie("x"), 1)
    next(steps)

    with pytest.raises(BeamError):  # noqa: PT012 - any of them may raise
        for packet in [*first[:valid_packet_count], *packets]:
            steps.send(packet)


@pytest.mark.medium
@given(st.binary(min_size=1, max_size=80))
def test_malformed_frame_only_raises_value_error(payload: bytes) -> None:
    for candidate in (payload, b"p" + payload, b"p\x83" + payload):
        with contextlib.suppress(ValueError):
            parse(candidate)


@pytest.mark.medium
@given(TERMS)
def test_any_control_message_yields_a_reply_frame_or_none(term: object) -> None:
    operation = term if isinstance(term, tuple) else (19, term, 1, 2)

    assert no_process(operation) is None or no_process(operation)[4:6] == b"p\x83"


@pytest.mark.thorough
@given(TERMS, TERMS, TERMS, TERMS, st.booleans())
def test_malformed_event_is_emitted_or_counted_as_unreadable(
    a, b, c, d, is_well_formed: bool
) -> None:
    catalog = load(SHOP_CATALOG)
    plan = Plan(catalog, catalog.select("**"), {"shop.whole": "shop.payment"})
    receiver = EventReceiver(plan, Telemetry())
    count = len(plan.routes)

    for number in range(count):
        route = plan.routes[number]
        values = [
            candidate
            for _, candidate in zip(
                [*route.measurements, *route.metadata], [a, b, c, d] * 4, strict=False
            )
        ]
        receiver.receive(encode((number, b"<0.1.0>", values) if is_well_formed else (a, b, c)))

    # An event with an unreadable value counts as both executed and unreadable.
    assert receiver.counts["executed"] <= count <= receiver.counts.total()


def test_decode_next_reads_consecutive_terms_and_rejects_malformed_ones() -> None:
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
