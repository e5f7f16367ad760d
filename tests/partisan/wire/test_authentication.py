# SPDX-License-Identifier: Apache-2.0
"""The shared-key exchange, without I/O."""

from __future__ import annotations

import pytest

from heliograph.partisan.errors import AuthenticationError
from heliograph.partisan.wire._authentication import (
    REJECTED,
    AcceptorExchange,
    DialerExchange,
    Keyring,
    challenger_name,
)

KEY, OTHER_KEY = b"0123456789abcdef", b"fedcba9876543210"

# An exchange with KEY in which a@h dials b@h, recorded from Partisan 6.4's authentication module.
CHALLENGE = bytes.fromhex(
    "5041555448310101000b686d61635f73656372657400036240680020"
    "de1e1d96d78d950759050234df4278a59012c4d4f300ff4550743e10d94ee44a01"
)
DIALER_NONCE = bytes.fromhex("b13633a55fef73637d746c90cd6feb09b0909f371cf4b835d8bfe7c23f4f851a")
RESPONSE = bytes.fromhex(
    f"50415554483102000b686d61635f73656372657400036140680020{DIALER_NONCE.hex()}0020"
    "b1b41da9f6fe33f06ee8a2695249565342c0264911c0d6e5faa9092ec4c93f4700"
)
ACCEPTED = bytes.fromhex(
    "50415554483103002087aa7dfe5419c07a617dd3b7064395980d380db1f9ef8809def440d3a2adaf4a"
)


def make_pair(dialer_keys=(KEY,), acceptor_keys=(KEY,)):
    return (
        DialerExchange(Keyring(dialer_keys), "a@h", "b@h"),
        AcceptorExchange(Keyring(acceptor_keys), "b@h"),
    )


def corruptions(frame):
    """Yield the frame with an extra byte, truncated at each byte, and with each byte changed."""
    yield frame + b"\0"
    for at, byte in enumerate(frame):
        yield frame[:at]
        yield frame[:at] + bytes([byte ^ 1]) + frame[at + 1 :]


def test_dialer_reproduces_an_exchange_of_partisan_6(monkeypatch):
    monkeypatch.setattr("secrets.token_bytes", lambda _: DIALER_NONCE)
    dialer, _ = make_pair()
    assert challenger_name(CHALLENGE) == "b@h"
    assert dialer.receive(CHALLENGE) == RESPONSE
    assert dialer.peer is None
    assert dialer.receive(ACCEPTED) is None
    assert dialer.peer == "b@h"


def test_adjacent_steps_of_a_rotation_authenticate_each_other():
    steps = [[KEY], [KEY, OTHER_KEY], [OTHER_KEY, KEY], [OTHER_KEY]]
    for step in range(3):
        for keys in (steps[step : step + 2], steps[step : step + 2][::-1]):
            dialer, acceptor = make_pair(*keys)
            dialer.receive(acceptor.receive(dialer.receive(acceptor.challenge)))
            assert (dialer.peer, acceptor.peer) == ("b@h", "a@h")


def test_wrong_key_fails_on_both_sides():
    dialer, acceptor = make_pair([OTHER_KEY])
    with pytest.raises(AuthenticationError, match="different secret"):
        acceptor.receive(dialer.receive(acceptor.challenge))
    with pytest.raises(AuthenticationError, match="different secret"):
        dialer.receive(REJECTED)


def test_every_corrupted_response_and_result_is_rejected():
    dialer, acceptor = make_pair()
    response = dialer.receive(acceptor.challenge)
    for frame in corruptions(response):
        with pytest.raises(AuthenticationError):
            acceptor.receive(frame)
    assert acceptor.peer is None
    for frame in corruptions(acceptor.receive(response)):
        with pytest.raises(AuthenticationError):
            dialer.receive(frame)
    assert dialer.peer is None


def test_every_corrupted_challenge_fails_the_exchange():
    _, acceptor = make_pair()
    for frame in corruptions(acceptor.challenge):
        with pytest.raises(AuthenticationError):
            acceptor.receive(make_pair()[0].receive(frame))


@pytest.mark.security
def test_proofs_cannot_be_replayed_or_reflected():
    dialer, acceptor = make_pair()
    response = dialer.receive(acceptor.challenge)
    with pytest.raises(AuthenticationError, match="different secret"):
        make_pair()[1].receive(response)
    with pytest.raises(AuthenticationError, match="different secret"):
        dialer.receive(b"PAUTH1\x03" + response[-35:-1])


def test_anonymous_is_rejected_in_both_roles():
    dialer, acceptor = make_pair()
    nonce = b"\0\x20" + bytes(32)
    with pytest.raises(AuthenticationError, match="does not authenticate"):
        acceptor.receive(b"PAUTH1\x02\0\x09anonymous\0\x03a@h" + nonce + b"\0\0\0")
    with pytest.raises(AuthenticationError, match="does not accept a shared secret"):
        dialer.receive(b"PAUTH1\x01\x01\0\x09anonymous\0\x03b@h" + nonce + b"\0")


def test_dialer_without_a_secret_chooses_anonymous_if_it_is_offered():
    methods = b"\x02\0\x0bhmac_secret\0\x09anonymous"
    challenge = b"PAUTH1\x01" + methods + b"\0\x03b@h\0\x20" + bytes(32) + b"\0"
    dialer = DialerExchange(None, "a@h", "b@h")
    response = dialer.receive(challenge)
    assert response[:-35] == b"PAUTH1\x02\0\x09anonymous\0\x03a@h\0\x20"
    assert response[-3:] == b"\0\0\0"
    with pytest.raises(AuthenticationError, match="requires a secret"):
        dialer.receive(REJECTED)
    assert dialer.receive(b"PAUTH1\x03\0\0") is None
    assert dialer.peer == "b@h"


def test_dialer_without_a_secret_fails_unless_anonymous_is_offered():
    with pytest.raises(AuthenticationError, match="requires a secret"):
        DialerExchange(None, "a@h", "b@h").receive(CHALLENGE)


def test_mismatch_with_a_peer_that_binds_to_tls_names_tls_1_3_in_both_roles():
    dialer, acceptor = make_pair()
    dialer.receive(CHALLENGE)
    with pytest.raises(AuthenticationError, match=r"TLS 1\.3"):
        dialer.receive(REJECTED)
    with pytest.raises(AuthenticationError, match=r"TLS 1\.3"):
        acceptor.receive(RESPONSE[:-1] + b"\x01")


def test_repr_omits_the_keys():
    assert repr(Keyring([KEY])) == "<Keyring ***>"
