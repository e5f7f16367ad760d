# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import pytest

from heliograph.partisan._protocol import NodeCore, inputs
from heliograph.partisan._protocol.acknowledged_messages import OutgoingStream, Verdict
from heliograph.partisan._protocol.membership import OrSet
from heliograph.partisan._protocol.streams_by_peer import Delivery
from heliograph.partisan.simulator import Network, NetworkConditions, run_schedule
from heliograph.partisan.wire import Atom
from tests.partisan.protocol.support import N1, N2, N3, S1, S2, S3, SECOND_NS, SINK, node_spec


def cluster(conditions: NetworkConditions | None = None) -> Network:
    network = Network(1, conditions)
    for spec in (S1, S2, S3):
        network.start(spec)
    for name in (N2, N3):
        network.tell(name, inputs.Join(N1, S1.listen_addrs))
    network.run(5 * SECOND_NS)
    return network


def test_assigning_an_unknown_attribute_is_an_error() -> None:
    with pytest.raises(AttributeError, match="condition"):
        Network(1).condition = NetworkConditions(loss=1)


def send(network: Network, sender: Atom, receiver: Atom, message: object) -> bool:
    return network.tell(sender, inputs.Send(receiver, SINK, message, ack=True))


def contents(network: Network, name: Atom) -> list[object]:
    return [content for _, _, content in network.nodes[name].received]


class TestClusters:
    def test_nodes_with_the_same_contact_form_one_cluster(self) -> None:
        network = cluster()

        assert [network.nodes[name].members for name in (N1, N2, N3)] == [[N1, N2, N3]] * 3

    @pytest.mark.medium
    def test_state_cache_size_does_not_affect_the_run(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("heliograph.partisan.simulator._network._STATE_CACHE_SIZE", 1)

        assert [cluster().nodes[name].members for name in (N1, N2, N3)] == [[N1, N2, N3]] * 3

    def test_messages_are_delivered_after_the_receiver_restarts(self) -> None:
        network = cluster()
        network.crash(N2)
        assert send(network, N1, N2, "early")
        network.run(SECOND_NS)
        network.start(S2)
        network.run(20 * SECOND_NS)

        assert network.nodes[N2].received == [(2, N1, "early")]

    @pytest.mark.medium
    def test_messages_survive_an_undetected_crash(self) -> None:
        network = cluster(NetworkConditions(half_open=1.0))
        network.crash(N2)
        assert send(network, N1, N2, "early")
        network.run(200 * SECOND_NS)
        network.start(S2)
        network.run(20 * SECOND_NS)

        assert contents(network, N2) == ["early"]

    def test_messages_wait_for_a_partition_to_heal(self) -> None:
        network = cluster()
        network.partition([N1], [N2, N3])
        assert send(network, N1, N2, "held back")
        assert send(network, N3, N2, "near")
        network.run(30 * SECOND_NS)
        assert contents(network, N2) == ["near"]

        network.heal()
        network.run(20 * SECOND_NS)
        assert contents(network, N2) == ["near", "held back"]

    def test_frames_in_flight_arrive_after_the_partition_heals(self) -> None:
        network = cluster()
        assert send(network, N1, N2, "on its way")
        network.partition([N1], [N2, N3])
        network.run(SECOND_NS // 2)
        assert contents(network, N2) == []

        network.heal()
        network.run(SECOND_NS // 4)
        assert contents(network, N2) == ["on its way"]

    def test_partition_preserves_the_order_of_frames(self) -> None:
        network = cluster()
        network.tell(N1, inputs.Send(N2, SINK, "in flight"))
        network.partition([N1])
        network.tell(N1, inputs.Send(N2, SINK, "held"))
        network.run(SECOND_NS // 2)
        network.heal()
        network.tell(N1, inputs.Send(N2, SINK, "after healing"))
        network.run(SECOND_NS)

        assert contents(network, N2) == ["in flight", "held", "after healing"]

    @pytest.mark.parametrize("obstacle", ["stall", "lag", "partition"])
    def test_graceful_close_does_not_overtake_delayed_frames(self, obstacle: str) -> None:
        network = cluster()
        if obstacle == "stall":
            network.stall(N2, SECOND_NS)
        elif obstacle == "lag":
            network.nodes[N2].lag = SECOND_NS
        else:
            network.partition([N2])
        network.tell(N1, inputs.Send(N2, SINK, "last"))
        network.stop(N1)
        network.run(SECOND_NS // 2)
        assert network.nodes[N2].core.peers[N1].connected

        network.heal()
        network.run(2 * SECOND_NS)

        assert contents(network, N2) == ["last"]
        assert not network.nodes[N2].core.peers[N1].connected

    def test_restarted_node_is_not_stalled(self) -> None:
        network = cluster()
        network.stall(N2, 600 * SECOND_NS)
        network.crash(N2)
        network.start(S2)
        assert send(network, N1, N2, "hello")
        network.run(20 * SECOND_NS)

        assert contents(network, N2) == ["hello"]

    def test_partition_accepts_a_name_as_a_group(self) -> None:
        network = cluster()
        network.partition(N1, N2)
        assert send(network, N1, N2, "held")
        network.run(SECOND_NS)

        assert contents(network, N2) == []

    def test_stopped_node_remains_a_member(self) -> None:
        network = cluster()
        network.stop(N3)
        network.run(5 * SECOND_NS)

        assert network.nodes[N1].members == [N1, N2, N3]
        assert not network.tell(N3, inputs.Leave())
        network.cut(0)
        network.run(30 * SECOND_NS)
        assert network.nodes[N1].members == [N1, N2, N3]

    def test_node_without_persisted_state_starts_alone(self) -> None:
        network = cluster()
        network.crash(N3)
        network.start(node_spec("n3", 10_099), remember=False)

        assert network.nodes[N3].members == [N3]

    @pytest.mark.medium
    def test_removal_during_a_partition_propagates_after_it_heals(self) -> None:
        network = cluster()
        network.partition([N3], [N1, N2])
        network.tell(N1, inputs.Leave(N3))
        network.run(20 * SECOND_NS)
        assert network.nodes[N3].members == [N1, N2, N3]

        network.heal()
        network.run(200 * SECOND_NS)
        assert network.nodes[N3].members == [N3]
        assert network.nodes[N3].left == 1

    def test_cut_without_connections_has_no_effect(self) -> None:
        network = Network(1)
        network.cut(5)
        network.run(SECOND_NS)

        assert network.now == SECOND_NS

    def test_send_to_an_unknown_node_is_rejected(self) -> None:
        network = Network(1)
        network.start(S1)

        assert not send(network, N1, N2, "to a stranger")


class TestInvariantChecks:
    """The schedules report a violation when the protocol is deliberately broken."""

    def violations(self) -> str:
        return "\n".join(
            violation for seed in range(15) for violation in run_schedule(seed).violations
        )

    @pytest.mark.slow
    def test_duplicate_delivery_is_detected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(Delivery, "accept", lambda *_: Verdict.DELIVER)

        assert " twice" in self.violations()

    @pytest.mark.slow
    def test_reordering_is_detected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        resend = OutgoingStream.resend

        def backwards(stream: OutgoingStream[object], now: int) -> list[tuple[int, object]]:
            return resend(stream, now)[::-1]

        monkeypatch.setattr(OutgoingStream, "resend", backwards)
        monkeypatch.setattr(Delivery, "accept", lambda *_: Verdict.DELIVER)

        assert " after number " in self.violations()

    @pytest.mark.slow
    def test_message_loss_is_detected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        accept = Delivery.accept

        def lossy(delivery: Delivery[object], *message: object) -> Verdict:
            verdict = accept(delivery, *message)  # type: ignore[arg-type]
            return Verdict.DUPLICATE if verdict is Verdict.DELIVER else verdict

        monkeypatch.setattr(Delivery, "accept", lossy)

        assert "was acknowledged and never delivered" in self.violations()

    @pytest.mark.slow
    def test_missing_acknowledgments_are_detected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(Delivery, "acknowledgements", lambda _: [])

        assert "messages from n" in self.violations()

    @pytest.mark.slow
    def test_divergent_membership_is_detected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(NodeCore, "_gossip", lambda *_: [])

        assert " at 10001, n2@127.0.0.1 " in self.violations()

    @pytest.mark.thorough
    def test_failed_join_is_detected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(NodeCore, "_join", lambda *_: [])

        assert " at 10001 only" in self.violations()

    @pytest.mark.slow
    def test_duplicate_member_is_detected(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(OrSet, "remove", lambda members, _: members)

        assert "sees a node twice" in self.violations()
