# SPDX-License-Identifier: Apache-2.0
"""A string passed in place of a collection is never treated as a collection of characters."""

from __future__ import annotations

from ipaddress import ip_network

import pytest

from heliograph.partisan import Admission, Node
from heliograph.partisan.discovery import Found, ListSource
from heliograph.partisan.faults import Fault, Faults

WEB, B = "web@127.0.0.1", "b@127.0.0.1"  # B is a substring of WEB
NETWORK = "127.0.0.0/24"


@pytest.mark.parametrize("peers", [WEB, [WEB], frozenset({WEB})])
def test_admission_matches_whole_names(peers):
    admission = Admission(peers=peers)
    assert admission.admits_peer(WEB)
    assert not admission.admits_peer(B)


@pytest.mark.parametrize(
    "networks", [NETWORK, [NETWORK], ip_network(NETWORK), (ip_network(NETWORK),)]
)
def test_admission_accepts_networks_as_strings_or_objects(networks):
    admission = Admission(networks=networks)
    assert admission.admits_address("127.0.0.9")
    assert not admission.admits_address("127.0.1.9")


def test_empty_admission_lists_admit_nobody():
    assert not Admission(peers=()).admits_peer(WEB)
    assert not Admission(networks=()).admits_address("127.0.0.1")


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ({"peers": ["web"]}, ValueError, "name@host"),
        ({"peers": ""}, ValueError, "name@host"),
        ({"peers": [1]}, ValueError, "name@host"),
        ({"networks": ["office"]}, ValueError, "office"),
        ({"networks": ["127.0.0.1/24"]}, ValueError, "host bits"),
        ({"networks": [1]}, TypeError, "invalid network 1"),
    ],
)
def test_admission_rejects_invalid_arguments(arguments, error, message):
    with pytest.raises(error, match=message):
        Admission(**arguments)


def test_fault_groups_match_whole_names():
    drop = Fault("drop", between=(WEB, WEB))
    assert drop.concerns(WEB, WEB)
    assert not drop.concerns(B, WEB)
    assert Faults([Fault("partition", groups=(WEB,))]).apart(WEB, B, 0)


def test_list_source_accepts_a_single_address(run):
    assert run(ListSource("127.0.0.1:10200").find) == [Found("127.0.0.1:10200")]


@pytest.mark.parametrize("arguments", ["text", b"bytes"])
def test_call_rejects_a_string_as_its_argument_list(arguments):
    with Node(WEB) as node, pytest.raises(TypeError, match=r"pass \[value\]"):
        node.call(B, "module", "function", arguments)
