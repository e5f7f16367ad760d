# SPDX-License-Identifier: Apache-2.0
"""Process monitors in both directions, and the formats of remote calls."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from heliograph.erlang._text import parse_term
from heliograph.partisan._protocol import MEMBERSHIP, ProtocolConfig, inputs
from heliograph.partisan._protocol.effects import CallRequested, Deliver, Monitored
from heliograph.partisan._protocol.monitors_and_calls import Remote
from heliograph.partisan.errors import NotConnectedError
from heliograph.partisan.wire import Atom, Term
from heliograph.partisan.wire._messages import (
    UNDEFINED,
    BlockCall,
    Demonitor,
    Down,
    ErpcCall,
    ErpcCast,
    Forward,
    Gossip,
    Hello,
    Message,
    Monitor,
    MonitorEnded,
    Reply,
    RpcCall,
    RpcResponse,
    State,
)
from heliograph.partisan.wire._refs import RefFormat, RemoteRef
from tests.partisan.protocol.support import (
    DATA_CHANNEL,
    N1,
    N2,
    S1,
    S2,
    SECOND_NS,
    CoreDriver,
    make_members,
    make_state,
    of_type,
    written_messages,
)

BOTH = make_members(S1, S2)
LOCAL_PID = RemoteRef(N1, "pid", "0.9.0")
REMOTE_PID = RemoteRef(N2, "pid", "0.8.0")
TAG = RemoteRef(N2, "ref", "0.1.2.3", alias=True).term()
FROM = (REMOTE_PID.term(), TAG)
KILLED = Atom("killed")


def make_connected_node(config: ProtocolConfig | None = None) -> CoreDriver:
    node = CoreDriver(members=BOTH, config=config)
    node.connect_all(N2)
    node.core.remote.processes.add("0.9.0")
    return node


def replies(node: CoreDriver, message: Message) -> list[Any]:
    """Pass a request from the remote process to a node, and return the replies."""
    effects = node.receive(node.accept(N2), message)
    answers = []
    for written in written_messages(effects):
        if isinstance(written, Forward):
            assert written.to == REMOTE_PID.target.term()
            assert isinstance(written.message, tuple)
            tag, answer = written.message
            assert tag == TAG
            answers.append(answer)
    return answers


class TestInboundMonitors:
    def test_down_is_sent_once_on_the_requested_channel(self) -> None:
        node = make_connected_node()
        options: list[Term] = [Atom("odd"), (Atom("channel"), DATA_CHANNEL)]

        ((ok, reference),) = replies(node, Monitor(FROM, LOCAL_PID.term(), options))
        assert ok == "ok"
        assert len(node.core.remote) == 1
        effects = node.handle(inputs.EndProcess("0.9.0", KILLED))

        down = Down(reference, Atom("process"), LOCAL_PID.term(), KILLED)
        assert written_messages(effects, node.core.route(N2, DATA_CHANNEL)[0]) == [down]
        assert node.handle(inputs.EndProcess("0.9.0", KILLED)) == []

    def test_demonitor_removes_the_monitor(self) -> None:
        node = make_connected_node()
        ((_, reference),) = replies(node, Monitor(FROM, LOCAL_PID.term(), []))

        assert replies(node, Demonitor(FROM, reference, [])) == [(Atom("ok"), True)]
        assert node.handle(inputs.EndProcess("0.9.0", KILLED)) == []

    @pytest.mark.parametrize("form", ["improper_list", "tuple", "uri"])
    def test_registered_name_can_be_monitored_in_each_reference_format(
        self, form: RefFormat
    ) -> None:
        node = make_connected_node(ProtocolConfig(reference_format=form))
        node.core.remote.processes.add("sink")
        target = RemoteRef(N1, "name", "sink").term(form)

        ((ok, reference),) = replies(node, Monitor(FROM, target, []))

        assert ok == "ok"
        assert RemoteRef.parse(reference).term(form) == reference

    @pytest.mark.parametrize(
        "target",
        [
            RemoteRef(N1, "name", "nobody").term(),
            RemoteRef(N2, "pid", "0.9.0").term(),
            Atom("sink"),
        ],
    )
    def test_monitoring_an_invalid_target_returns_badarg(self, target: Term) -> None:
        assert replies(make_connected_node(), Monitor(FROM, target, [])) == [
            (Atom("error"), Atom("badarg"))
        ]

    def test_monitoring_an_exited_process_sends_noproc_immediately(self) -> None:
        node = make_connected_node()
        target = RemoteRef(N1, "pid", "0.7.0").term()

        effects = node.receive(node.accept(N2), Monitor(FROM, target, []))

        answer, down = written_messages(effects)
        assert isinstance(answer, Forward)
        assert isinstance(down, Down)
        assert answer.message == Reply(TAG, (Atom("ok"), down.reference)).term()
        assert down.reason == "noproc"

    def test_inbound_monitors_are_limited(self) -> None:
        node = make_connected_node(ProtocolConfig(max_monitors=1))
        replies(node, Monitor(FROM, LOCAL_PID.term(), []))

        limit = (Atom("error"), Atom("system_limit"))
        assert replies(node, Monitor(FROM, LOCAL_PID.term(), [])) == [limit]

    def test_inbound_monitors_are_removed_with_the_connection(self) -> None:
        node = make_connected_node()
        replies(node, Monitor(FROM, LOCAL_PID.term(), []))
        for numbers in list(node.core.routes.values()):
            for number in numbers:
                node.handle(inputs.Disconnected(number, "failure"))

        assert len(node.core.remote) == 0

    @pytest.mark.parametrize(
        "message",
        [
            Monitor(Atom("nobody"), LOCAL_PID.term(), []),
            Monitor((Atom("nobody"), TAG), LOCAL_PID.term(), []),
            Demonitor((Atom("nobody"), TAG), TAG, []),
            RpcCall(Atom("m"), Atom("f"), [], 5_000, Atom("nobody")),
            RpcCall(Atom("m"), Atom("f"), [], 5_000, (Atom("origin"), Atom("nobody"))),
            Down(TAG, Atom("process"), LOCAL_PID.term(), KILLED),
        ],
    )
    def test_request_with_an_invalid_caller_gets_no_reply(self, message: Message) -> None:
        node = make_connected_node()

        assert node.receive(node.accept(N2), message) == []


class TestResponsesDuringAHandshake:
    """The acceptor considers a connection open before the dialer has received its state."""

    def start_reconnecting(self, node: CoreDriver) -> int:
        """Break the default connection, and return a new one that awaits the peer's state."""
        (broken,) = node.core.route(N2, UNDEFINED)
        node.handle(inputs.Disconnected(broken, "failure"))
        node.fire("connect", N2, after=SECOND_NS)
        connection = node.pop_dial(N2).connection
        node.handle(inputs.Dialled(connection))
        node.receive(connection, Hello(N2))
        return connection

    def finish_handshake(self, node: CoreDriver, connection: int) -> list[Message]:
        """Deliver the peer's state, and return the responses that the connection then carries."""
        effects = node.receive(connection, State(UNDEFINED, make_state(BOTH)))
        messages = written_messages(effects, connection)
        return [message for message in messages if isinstance(message, Forward | Down)]

    def close_open_connections(self, node: CoreDriver) -> None:
        for numbers in list(node.core.routes.values()):
            for number in numbers:
                node.handle(inputs.Disconnected(number, "failure"))

    def test_confirmation_and_down_wait_for_the_default_connection(self) -> None:
        node = make_connected_node()
        connection = self.start_reconnecting(node)

        assert replies(node, Monitor(FROM, LOCAL_PID.term(), [])) == []
        assert node.handle(inputs.EndProcess("0.9.0", KILLED)) == []
        gossip_round = written_messages(node.fire("gossip"))
        confirmation, down = self.finish_handshake(node, connection)

        assert [type(message) for message in gossip_round] == [Gossip]
        assert isinstance(confirmation, Forward)
        assert isinstance(down, Down)
        assert confirmation.message == Reply(TAG, (Atom("ok"), down.reference)).term()

    def test_monitor_survives_the_loss_of_the_other_connections(self) -> None:
        node = make_connected_node()
        connection = self.start_reconnecting(node)
        replies(node, Monitor(FROM, LOCAL_PID.term(), []))

        self.close_open_connections(node)

        assert len(self.finish_handshake(node, connection)) == 1
        (down,) = written_messages(node.handle(inputs.EndProcess("0.9.0", KILLED)), connection)
        assert isinstance(down, Down)

    def test_monitor_is_discarded_if_the_handshake_fails_too(self) -> None:
        node = make_connected_node()
        connection = self.start_reconnecting(node)
        replies(node, Monitor(FROM, LOCAL_PID.term(), []))

        self.close_open_connections(node)
        node.handle(inputs.Disconnected(connection, "failure"))

        assert len(node.core.remote) == 0
        assert node.core.peers[N2].responses == []

    def test_call_result_is_queued_as_it_was_returned(self) -> None:
        node = make_connected_node()
        connection = self.start_reconnecting(node)
        self.close_open_connections(node)
        result = [1, "text", None]

        assert node.handle(inputs.AnswerCall(N2, REMOTE_PID.term(), result, MEMBERSHIP)) == []
        result.clear()

        response = Forward(REMOTE_PID.target.term(), RpcResponse([1, "text", None]).term())
        assert self.finish_handshake(node, connection) == [response]

    def test_call_result_uses_its_own_channel_if_that_is_open(self) -> None:
        node = make_connected_node()
        self.start_reconnecting(node)

        effects = node.handle(inputs.AnswerCall(N2, REMOTE_PID.term(), 2, MEMBERSHIP))

        assert len(written_messages(effects, *node.core.route(N2, MEMBERSHIP))) == 1

    def test_call_result_is_not_queued_for_an_erlang_node(self) -> None:
        node = CoreDriver(members=BOTH)
        node.connect_all(N2, run=None)
        self.start_reconnecting(node)

        with pytest.raises(NotConnectedError):
            node.handle(inputs.AnswerCall(N2, REMOTE_PID.term(), 2, UNDEFINED))

    def test_call_result_is_not_queued_without_a_handshake(self) -> None:
        node = make_connected_node()
        self.close_open_connections(node)

        with pytest.raises(NotConnectedError):
            node.handle(inputs.AnswerCall(N2, REMOTE_PID.term(), 2, UNDEFINED))


class TestOutboundMonitors:
    def request_monitor(self, node: CoreDriver, channel: Atom | None = None) -> Term:
        """Request a monitor, and return the tag that the reply must carry."""
        (request,) = written_messages(
            node.handle(inputs.Monitor(N2, LOCAL_PID.term(), REMOTE_PID.term(), channel))
        )
        assert isinstance(request, Monitor)
        assert request.target == REMOTE_PID.term()
        assert request.options == ([] if channel is None else [(Atom("channel"), channel)])
        assert isinstance(request.caller, tuple)
        caller, tag = request.caller
        assert caller == LOCAL_PID.term()
        return tag

    def receive_reply(self, node: CoreDriver, tag: Term, answer: Term) -> list[Monitored]:
        reply = Forward(LOCAL_PID.target.term(), Reply(tag, answer).term())
        return of_type(Monitored, node.receive(node.accept(N2), reply))

    def test_down_is_delivered_to_the_monitoring_process(self) -> None:
        node = make_connected_node()
        tag = self.request_monitor(node, DATA_CHANNEL)

        confirmed = Monitored(N2, LOCAL_PID.term(), REMOTE_PID.term(), TAG)
        assert self.receive_reply(node, tag, (Atom("ok"), TAG)) == [confirmed]
        effects = node.receive(
            node.accept(N2), Down(TAG, Atom("process"), REMOTE_PID.term(), KILLED)
        )

        down = (Atom("DOWN"), TAG, Atom("process"), REMOTE_PID.term(), KILLED)
        assert effects == [Deliver(LOCAL_PID.term(), down, N2)]
        assert len(node.core.remote) == 0

    def test_partisan_6_cleanup_releases_the_monitor_without_a_drop(self) -> None:
        node = make_connected_node()
        self.receive_reply(node, self.request_monitor(node), (Atom("ok"), TAG))

        assert node.receive(node.accept(N2), MonitorEnded(TAG)) == []
        assert len(node.core.remote) == 0

    def test_monitored_process_may_not_exist(self) -> None:
        node = make_connected_node()

        answered = self.receive_reply(
            node, self.request_monitor(node), (Atom("error"), Atom("badarg"))
        )

        assert answered == [Monitored(N2, LOCAL_PID.term(), REMOTE_PID.term(), None)]

    def test_demonitor_removes_the_monitor(self) -> None:
        node = make_connected_node()
        self.receive_reply(node, self.request_monitor(node), (Atom("ok"), TAG))

        (request,) = written_messages(node.handle(inputs.Demonitor(N2, LOCAL_PID.term(), TAG)))

        assert isinstance(request, Demonitor)
        assert (request.reference, request.options) == (TAG, [Atom("flush")])
        assert len(node.core.remote) == 0

    def test_losing_the_last_connection_fires_all_monitors(self) -> None:
        node = make_connected_node()
        self.receive_reply(node, self.request_monitor(node), (Atom("ok"), TAG))
        self.request_monitor(node)
        effects = []
        for numbers in list(node.core.routes.values()):
            for number in numbers:
                effects += node.handle(inputs.Disconnected(number, "failure"))

        down = (Atom("DOWN"), TAG, Atom("process"), REMOTE_PID.term(), Atom("noconnection"))
        assert of_type(Deliver, effects) == [Deliver(LOCAL_PID.term(), down, N2)]
        assert of_type(Monitored, effects) == [
            Monitored(N2, LOCAL_PID.term(), REMOTE_PID.term(), None)
        ]

    def test_monitor_fires_when_the_peer_loses_its_connections_to_this_node(self) -> None:
        """The peer discards its monitors then, although this node's connections stay open."""
        node = make_connected_node()
        self.receive_reply(node, self.request_monitor(node), (Atom("ok"), TAG))
        node.accept(N2, DATA_CHANNEL)
        first, last = [
            number for number, connection in node.core.connections.items() if not connection.dialled
        ]

        assert of_type(Deliver, node.handle(inputs.Disconnected(first, "failure"))) == []
        effects = node.handle(inputs.Disconnected(last, "failure"))

        down = (Atom("DOWN"), TAG, Atom("process"), REMOTE_PID.term(), Atom("noconnection"))
        assert of_type(Deliver, effects) == [Deliver(LOCAL_PID.term(), down, N2)]

    def test_unrelated_pair_is_not_taken_for_a_monitor_reply(self) -> None:
        node = make_connected_node()
        self.request_monitor(node)

        effects = node.receive(node.accept(N2), Forward(LOCAL_PID.target.term(), (1, 2)))

        assert effects == [Deliver(LOCAL_PID.target.term(), (1, 2), N2)]


class TestCalls:
    def test_call_names_the_process_that_receives_the_response(self) -> None:
        node = make_connected_node()
        call = inputs.Call(N2, LOCAL_PID.term(), Atom("erlang"), Atom("abs"), [-5], 1_000)

        (request,) = written_messages(node.handle(call))

        origin = (Atom("origin"), LOCAL_PID.term())
        assert request == RpcCall(Atom("erlang"), Atom("abs"), [-5], 1_000, origin)
        response = RpcResponse(5).term()
        effects = node.receive(node.accept(N2), Forward(LOCAL_PID.target.term(), response))
        assert effects == [Deliver(LOCAL_PID.target.term(), response, N2)]

    def test_incoming_call_is_answered_by_the_application(self) -> None:
        node = make_connected_node()
        call = RpcCall(Atom("m"), Atom("f"), [1], 5_000, (Atom("origin"), REMOTE_PID.term()))

        (request,) = of_type(CallRequested, node.receive(node.accept(N2), call))
        assert (request.peer, request.module, request.function) == (N2, "m", "f")
        assert (request.arguments, request.timeout_ms, request.channel) == ([1], 5_000, UNDEFINED)
        effects = node.handle(inputs.AnswerCall(request.peer, request.caller, 2, request.channel))

        assert written_messages(effects) == [
            Forward(REMOTE_PID.target.term(), RpcResponse(2).term())
        ]

    def test_call_fails_without_a_connection(self) -> None:
        node = CoreDriver(members=BOTH)

        with pytest.raises(NotConnectedError):
            node.handle(inputs.Call(N2, LOCAL_PID.term(), Atom("m"), Atom("f"), []))
        with pytest.raises(NotConnectedError):
            node.handle(inputs.Monitor(N2, LOCAL_PID.term(), REMOTE_PID.term()))


def test_references_are_unique() -> None:
    node = make_connected_node()
    references = [RemoteRef.parse(node.core.reference()).id for _ in range(100)]

    assert len(set(references)) == 100


@pytest.mark.parametrize(
    ("kind", "result", "expected"),
    [
        (ErpcCall, "3", "{'$partisan_erpc_res',id,{id,return,3}}"),
        (ErpcCall, "{badrpc,undef}", "{'$partisan_erpc_res',id,{id,error,undef,[]}}"),
        (ErpcCall, "{badrpc,{'EXIT',why}}", "{'$partisan_erpc_res',id,{id,error,why,[]}}"),
        (
            ErpcCall,
            "{badrpc,system_limit}",
            "{'$partisan_erpc_res',id,{id,error,{partisan_erpc,overloaded}}}",
        ),
        (BlockCall, "{badrpc,undef}", "{'$partisan_rpc_block_reply',id,{badrpc,undef}}"),
    ],
)
def test_partisan_6_call_gets_a_response_in_its_format(kind, result, expected):
    remote, random = Remote(Atom("n1@h"), "improper_list", 1), Random(0)
    alias = RemoteRef(Atom("n2@h"), "ref", "0.1.2.3")
    call = kind(Atom("id"), alias.term(), Atom("m"), Atom("f"), [1])
    (request,), _ = remote.received(call, Atom("rpc"), random)
    assert (request.peer, request.function, request.arguments) == ("n2@h", "f", [1])
    respond = inputs.AnswerCall(request.peer, request.caller, parse_term(result), request.channel)
    response = Forward(parse_term('{encoded_ref,"#Ref<0.1.2.3>"}'), parse_term(expected))
    assert remote.request(respond, random) == ("n2@h", response, "rpc")


def test_partisan_6_cast_has_no_caller():
    remote = Remote(Atom("n1@h"), "improper_list", 1)
    cast = ErpcCast(Atom("m"), Atom("f"), [1])
    (request,), _ = remote.received(cast, Atom("rpc"), Random(0), Atom("n2@h"))
    assert (request.peer, request.caller, request.arguments) == ("n2@h", None, [1])
