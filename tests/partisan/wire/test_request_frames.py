# SPDX-License-Identifier: Apache-2.0
"""The fast paths for requests and replies, compared with the generic codec."""

from __future__ import annotations

from random import Random

import pytest

from heliograph.erlang._decode import decode_forward_to_pid
from heliograph.erlang._frames import FRAME_LIMIT, frame
from heliograph.erlang._limits import DEFAULT_LIMITS
from heliograph.partisan._transport.framing import Framing
from heliograph.partisan.errors import DecodeError, EncodeError
from heliograph.partisan.wire import Atom, Term, decode, decode_forward, encode
from heliograph.partisan.wire._messages import Call, Forward, Reply
from heliograph.partisan.wire._refs import RemoteRef, Target, alias_term, target

NODE = Atom("a@127.0.0.1")
INBOX = Target("name", "echo")
CALLER = RemoteRef(NODE, "pid", "0.1000.0")
TAG = RemoteRef(NODE, "ref", "0.1.2.3", alias=True).term()
PAYLOADS = [bytes(64), bytes(300), "", "é", None, 1.5, 2**70, [1, 2], {Atom("key"): (True, [])}]

both_directions = pytest.mark.parametrize(
    ("to", "head"),
    [(INBOX, (Atom("$gen_call"), (CALLER.term(), TAG))), (CALLER.target, (TAG,))],
    ids=["request", "reply"],
)


def encode_generically(to: Target, message: Term) -> bytes:
    return encode(Forward(to.term(), message).term())


def decode_with_fast_paths(raw: bytes) -> tuple[Target, Term] | None:
    """Decode a payload in the middle of a buffer, or return None unless a fast path accepts it."""
    arguments = (raw * 3, len(raw), 2 * len(raw))
    if reply := decode_forward_to_pid(*arguments):
        pid, message = reply
        return Target("pid", pid), message
    try:
        forward = decode_forward(*arguments)
    except DecodeError:
        with pytest.raises(DecodeError):
            decode(raw)
        return None
    return None if forward is None else (Target("name", forward[0]), forward[1])


@pytest.mark.parametrize("seed", range(3))
def test_requests_and_replies_have_the_bytes_of_the_generic_codec(seed):
    random = Random(seed)
    framing = Framing(NODE, FRAME_LIMIT)
    for _ in range(50):
        node = Atom(random.choice("amé") * random.choice([1, 5, 40, 250]) + "@host")
        caller = RemoteRef(node, "pid", f"0.{random.getrandbits(random.randint(1, 32))}.0")
        numbers = f"0.{random.getrandbits(32)}.{random.getrandbits(32)}.1"
        tag = alias_term(node, numbers)
        assert encode(tag) == encode(RemoteRef(node, "ref", numbers, alias=True).term())
        payload = random.choice(PAYLOADS)
        request = Call((caller.term(), tag), payload).term()
        assert framing.plain(INBOX.id, request) == frame(encode_generically(INBOX, request))

        for to, message in (INBOX, request), (caller.target, Reply(tag, payload).term()):
            raw = encode_generically(to, message)
            assert framing.plain(to, message) == framing.plain(to.term(), message) == frame(raw)
            decoded = decode_with_fast_paths(raw)
            assert decoded is not None
            assert encode_generically(*decoded) == raw


@pytest.mark.medium
@both_directions
def test_damaged_frame_is_decoded_as_by_the_generic_codec(to, head):
    random = Random(0)
    raw = encode_generically(to, (*head, b"payload"))
    assert decode_with_fast_paths(raw + b"j") is None
    for offset, byte in enumerate(raw):
        assert decode_with_fast_paths(raw[:offset]) is None
        for replacement in byte ^ 1, *random.randbytes(8):
            damaged = raw[:offset] + bytes([replacement]) + raw[offset + 1 :]
            if decoded := decode_with_fast_paths(damaged):
                term = decode(damaged)
                assert isinstance(term, tuple)
                _, destination, message = term
                assert decoded == (target(destination), message)


@both_directions
def test_depth_limit_includes_the_envelope(to, head):
    envelope = encode_generically(to, (*head, [])).removesuffix(b"j")
    deepest = b"h\x01" * (DEFAULT_LIMITS.depth - 2) + b"j"
    assert decode_with_fast_paths(envelope + deepest) is not None
    assert decode_with_fast_paths(envelope + b"h\x01" + deepest) is None


@pytest.mark.medium
@both_directions
def test_element_limit_applies_to_the_whole_message(to, head):
    envelope = encode_generically(to, (*head, [])).removesuffix(b"j")
    string = encode([0] * (DEFAULT_LIMITS.elements // 128 - 1))[1:]
    payload_at_the_limit = b"h\x80" + string * 128
    assert decode_with_fast_paths(envelope + payload_at_the_limit) is None


@both_directions
def test_oversized_frame_is_not_sent(to, head):
    with pytest.raises(EncodeError, match="too large"):
        Framing(NODE, 4096).plain(to, (*head, bytes(4096)))
