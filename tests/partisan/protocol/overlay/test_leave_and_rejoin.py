# SPDX-License-Identifier: Apache-2.0
"""Simulated clusters in which nodes leave, are removed, rejoin and restart."""

from __future__ import annotations

import pytest

from heliograph.partisan import ClientServer, HyParView, ScampConfig, ScampV1, ScampV2
from heliograph.partisan._protocol import inputs
from heliograph.partisan._protocol.inputs import TimerKey
from heliograph.partisan._services.members import MembershipView
from heliograph.partisan.simulator import Network, NetworkConditions
from tests.partisan.protocol.support import N1, N2, N3, S1, S2, S3, SECOND_NS, node_spec


def star_overlay(*servers):
    """Return an overlay factory with which all nodes but `servers` are clients."""

    def create(footing):
        role = "server" if footing.spec.name in servers else "client"
        return ClientServer(role).overlay(footing)

    return create


def join(network, name):
    network.tell(name, inputs.Join(N1, S1.listen_addrs))
    network.run(SECOND_NS)


def start_cluster(overlay, *joiners, seed=1):
    """Return a network in which `joiners` have joined n1."""
    network = Network(seed, overlay=overlay)
    network.start(S1)
    for spec in joiners:
        network.start(spec)
        join(network, spec.name)
    return network


def neighbors(network, name):
    return set(network.nodes[name].members) - {name}


@pytest.mark.parametrize(
    "overlay",
    [HyParView().overlay, ScampV1().overlay, ScampV2().overlay, star_overlay(N1)],
    ids=["hyparview", "scamp_v1", "scamp_v2", "star"],
)
@pytest.mark.parametrize("leaver", [N1, N2], ids=["contact", "joiner"])
@pytest.mark.parametrize("delay_s", [0, 15])
def test_node_that_leaves_stays_out(overlay, leaver, delay_s):
    network = start_cluster(overlay, S2)
    network.run(delay_s * SECOND_NS)

    network.tell(leaver, inputs.Leave())
    network.run(60 * SECOND_NS)

    assert neighbors(network, N1) == neighbors(network, N2) == set()


@pytest.mark.medium
@pytest.mark.parametrize("version", [ScampV1, ScampV2])
def test_scamp_contact_notifies_a_joiner_that_is_not_in_its_view(version):
    manager = version(ScampConfig(copies=0))
    joiners = [node_spec(f"n{number}") for number in range(2, 6)]
    network = start_cluster(manager.overlay, *joiners)
    assert len(neighbors(network, N1)) < len(joiners)

    network.tell(N1, inputs.Leave())
    network.run(60 * SECOND_NS)

    assert neighbors(network, N1) == set()
    assert [network.nodes[spec.name].members.count(N1) for spec in joiners] == [0] * len(joiners)


@pytest.mark.parametrize("manager", [ScampV1(), ScampV2()], ids=["v1", "v2"])
@pytest.mark.parametrize("leaver", [N1, N2], ids=["contact", "joiner"])
def test_scamp_node_resumes_pinging_in_a_new_cluster(manager, leaver):
    network = start_cluster(manager.overlay, S2)
    network.tell(leaver, inputs.Leave())
    network.run(5 * SECOND_NS)

    join(network, N2)

    assert neighbors(network, N1) == {N2}
    assert TimerKey("overlay", "periodic") in network.nodes[leaver].timers


def test_rejoined_client_reconnects_after_its_server_restarts():
    network = start_cluster(star_overlay(N1), S2)
    network.tell(N2, inputs.Leave())
    network.run(5 * SECOND_NS)
    join(network, N2)
    network.run(5 * SECOND_NS)

    network.crash(N1)
    network.run(5 * SECOND_NS)
    network.start(S1)
    network.run(15 * SECOND_NS)

    assert neighbors(network, N1) == {N2}


def test_server_that_has_left_accepts_a_new_client():
    network = start_cluster(star_overlay(N1))
    network.tell(N1, inputs.Leave())
    network.run(5 * SECOND_NS)

    network.start(S2)
    join(network, N2)

    assert neighbors(network, N1) == {N2}
    assert TimerKey("overlay", "retry") in network.nodes[N1].timers


def test_removed_client_drops_its_server():
    network = start_cluster(star_overlay(N1), S2)

    network.tell(N1, inputs.Leave(N2))
    network.run(30 * SECOND_NS)

    assert neighbors(network, N1) == neighbors(network, N2) == set()


def test_server_connects_back_to_a_server_that_joins_it():
    network = start_cluster(star_overlay(N1, N2), S2, S3)

    assert neighbors(network, N1) == {N2, N3}
    assert neighbors(network, N2) == {N1}


@pytest.mark.medium
@pytest.mark.parametrize(
    "overlay", [HyParView().overlay, star_overlay(N1)], ids=["hyparview", "star"]
)
@pytest.mark.parametrize("half_open", [0.0, 1.0])
@pytest.mark.parametrize("seed", range(3))
def test_contact_reports_the_new_address_of_a_restarted_neighbor(overlay, half_open, seed):
    network = start_cluster(overlay, S2, seed=seed)
    network.run(15 * SECOND_NS)
    network.conditions = NetworkConditions(half_open=half_open)
    network.crash(N2)

    network.start(node_spec("n2", 10_099))
    join(network, N2)
    network.run(200 * SECOND_NS)

    _, neighbor = MembershipView(network.nodes[N1].core).members()
    assert (neighbor.state, neighbor.listen_addrs) == ("up", ("127.0.0.1:10099",))
