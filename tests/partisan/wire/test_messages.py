# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import json
from collections import Counter
from pathlib import Path

import pytest

from heliograph.erlang._terms import same
from heliograph.erlang._text import parse_term
from heliograph.partisan.wire import Atom, NodeSpec, Term, decode
from heliograph.partisan.wire import _messages as messages
from heliograph.partisan.wire._messages import _SHAPES, Message, Unknown

DATA = Path(__file__).parents[2] / "data" / "partisan"
SPEC = "#{name => n, listen_addrs => [], channels => #{}}"


def recorded_terms() -> list[Term]:
    return [
        decode(bytes.fromhex(entry["hex"]))
        for path in sorted(DATA.glob("*.jsonl"))
        if path.stem != "etf_vectors"
        for line in path.read_text(encoding="utf-8").splitlines()
        if "hex" in (entry := json.loads(line))
    ]


@pytest.mark.medium
def test_every_recorded_message_parses_and_round_trips() -> None:
    counts: Counter[str] = Counter()
    for term in recorded_terms():
        message = messages.parse(term)
        counts[type(message).__name__] += 1
        assert same(message.term(), term)

    assert "Unknown" not in counts
    assert counts["Gossip"] == 11
    assert counts["Ack"] == 6
    assert len(counts) == 33


def manager(text: str) -> str:
    return f"{{forward_message,partisan_pluggable_peer_service_manager,{text}}}"


def strategy(text: str) -> str:
    return manager(f"{{membership_strategy,{text}}}")


def broadcast(text: str) -> str:
    return f"{{forward_message,partisan_plumtree_broadcast,{{'$gen_cast',{text}}}}}"


# An example term for every message class.
EXAMPLES: dict[str, str] = {
    "Hello": "{hello,n}",
    "ClientHello": "{hello,n,undefined}",
    "State": "{state,undefined,{full_v1,<<1>>,{state_orset,[]}}}",
    "Ping": "{ping,n,['n@h'|<<\"#Ref<0.1.2.3>\">>],1795344187071}",
    "Pong": "{pong,n,1,2}",
    "Forward": "{forward_message,sink,hello}",
    "AckedForward": "{forward_message,n,{undefined,[{n,6}]},{encoded_name,\"sink\"},{acked,1}}",
    "Ack": manager("{ack,{lbl,[{n,3},{m,1}]}}"),
    "Relay": manager("{relay_message,n,hello,4}"),
    "RawRelay": "{relay_message,n,hello,4}",
    "DistancePing": manager(f"{{ping,{SPEC},n,1}}"),
    "DistancePong": manager(f"{{pong,{SPEC},n,1}}"),
    "RpcCall": "{forward_message,partisan_rpc_backend,{call,erlang,abs,[-5],5000,{origin,p}}}",
    "ErpcCall": "{forward_message,partisan_rpc_backend,{'$partisan_erpc_req',r,p,m,f,[1]}}",
    "BlockCall": "{forward_message,partisan_rpc_backend,{'$partisan_rpc_block_call',r,p,m,f,[]}}",
    "ErpcCast": "{forward_message,partisan_rpc_backend,{'$partisan_erpc_cast',m,f,[1]}}",
    "Monitor": "{forward_message,partisan_monitor,{'$gen_call',{p,t},{monitor,r,[]}}}",
    "Demonitor": "{forward_message,partisan_monitor,{'$gen_call',{p,t},{demonitor,r,[flush]}}}",
    "MonitorEnded": "{forward_message,partisan_monitor,{'$gen_cast',{gc_proc_mon_out,r}}}",
    "Down": "{forward_message,partisan_monitor,{'$gen_cast',{'DOWN',r,process,p,killed}}}",
    "Broadcast": broadcast("{broadcast,k,v,m,0,a,b}"),
    "Prune": broadcast("{prune,a,b}"),
    "IHave": broadcast("{i_have,k,m,1,a,b}"),
    "IgnoredIHave": broadcast("{ignored_i_have,k,m,1,a,b}"),
    "Graft": broadcast("{graft,k,m,1,a,b}"),
    "ForwardSubscription": strategy(f"{{forward_subscription,{SPEC}}}"),
    "ScampPing": strategy(f"{{ping,{SPEC}}}"),
    "RemoveSubscription": strategy(f"{{remove_subscription,{SPEC}}}"),
    "BootstrapRemoveSubscription": strategy(f"{{bootstrap_remove_subscription,{SPEC}}}"),
    "ReplaceSubscription": strategy(f"{{replace_subscription,{SPEC},{SPEC}}}"),
    "KeepSubscription": strategy(f"{{keep_subscription,{SPEC}}}"),
    "Join": f"{{join,{SPEC},undefined,1}}",
    "ForwardJoin": f"{{forward_join,{SPEC},undefined,1,6,{SPEC}}}",
    "Neighbor": f"{{neighbor,{SPEC},undefined,{{1,0}},{SPEC}}}",
    "Disconnect": f"{{disconnect,{SPEC},{{1,2}}}}",
    "NeighborRequest": f"{{neighbor_request,{SPEC},high,undefined,{{1,0}},[{SPEC}]}}",
    "NeighborAccepted": f"{{neighbor_accepted,{SPEC},undefined,{{1,0}},[{SPEC}]}}",
    "NeighborRejected": f"{{neighbor_rejected,{SPEC},[]}}",
    "NeighborRejectedPlainly": f"{{neighbor_rejected,{SPEC}}}",
    "Optimization": f"{{optimization,undefined,{SPEC},{SPEC},{SPEC},undefined}}",
    "OptimizationReply": f"{{optimization_reply,true,{SPEC},{SPEC},{SPEC},{SPEC}}}",
    "Replace": f"{{replace,undefined,{SPEC},{SPEC},{SPEC},{SPEC}}}",
    "ReplaceReply": f"{{replace_reply,false,{SPEC},{SPEC},{SPEC},{SPEC}}}",
    "Switch": f"{{switch,undefined,{SPEC},{SPEC},{SPEC},{SPEC}}}",
    "SwitchReply": f"{{switch_reply,true,{SPEC},{SPEC},{SPEC},{SPEC}}}",
    "Shuffle": f"{{shuffle,[{SPEC}],5,{SPEC}}}",
    "ShuffleReply": f"{{shuffle_reply,[],{SPEC}}}",
    # These aren't registered by tag.
    "HelloRefused": "{hello,{error,pang}}",
    "Gossip": strategy(f"{{{SPEC},{{full_v1,a,b}}}}"),
}  # fmt: skip
PAYLOADS: dict[str, str] = {
    "Causal": "{causal,lbl,n,sink,[{n,[{m,1}]}],[{m,2}],hello}",
    "Padded": "{'$partisan_padded',<<\"pad\">>,x}",
    "Cast": "{'$gen_cast',x}",
    "Call": "{'$gen_call',{p,[alias|r]},x}",
    "RpcResponse": "{rpc_response,5}",
}


def test_every_message_has_an_example() -> None:
    known = {kind.__name__ for kind in _SHAPES.values()}

    assert known | {"HelloRefused", "Gossip"} == {*EXAMPLES, *PAYLOADS}


@pytest.mark.parametrize("name", EXAMPLES)
def test_message_round_trips(name: str) -> None:
    term = parse_term(EXAMPLES[name])

    message = messages.parse(term)

    assert type(message).__name__ == name
    assert same(message.term(), term)
    assert messages.parse(message.term()) == message


@pytest.mark.parametrize("name", PAYLOADS)
def test_payload_round_trips(name: str) -> None:
    term = parse_term(PAYLOADS[name])

    message = messages.parse_payload(term)

    assert type(message).__name__ == name
    assert same(message.term(), term)


def test_fields_are_converted_to_their_declared_types() -> None:
    acked = messages.parse(parse_term(EXAMPLES["AckedForward"]))
    assert acked == messages.AckedForward(
        source=Atom("n"),
        clock=messages.Clock(messages.UNDEFINED, ((Atom("n"), 6),)),
        to=(Atom("encoded_name"), [*b"sink"]),
        message=(Atom("acked"), 1),
    )
    spec = NodeSpec(Atom("n"), (), ())
    assert messages.parse(parse_term(EXAMPLES["Neighbor"])) == messages.Neighbor(
        spec, messages.UNDEFINED, messages.Disconnection(1, 0), spec
    )


def test_ack_without_an_envelope_is_accepted() -> None:
    clock = messages.Clock(messages.UNDEFINED, ((Atom("n"), 6),))

    bare = messages.parse(parse_term("{ack,{undefined,[{n,6}]}}"))
    assert bare == messages.Ack(clock)
    assert messages.parse(bare.term()) == bare


def test_reply_is_a_pair_of_tag_and_result() -> None:
    assert messages.Reply(Atom("tag"), 5).term() == (Atom("tag"), 5)


def test_unrecognized_payload_parses_as_a_plain_forward() -> None:
    for to in ("sink", "partisan_monitor", "partisan_rpc_backend", "partisan_plumtree_broadcast"):
        assert messages.parse_forward(Atom(to), (Atom("hello"), 1)) == messages.Forward(
            Atom(to), (Atom("hello"), 1)
        )


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("hello", "expected a tuple that begins with an atom"),
        ("{}", "expected a tuple that begins with an atom"),
        ("{1,2}", "expected a tuple that begins with an atom"),
        ("{gossip,1}", "unknown message gossip with 2 elements"),
        ("{hello,1}", "Hello: node: Atom expected"),
        ("{hello,true}", "Hello: node: Atom expected"),
        ("{pong,n,1,1.5}", "Pong: timestamp: int expected"),
        ("{ack,undefined}", "Ack: clock: "),
        ("{ack,{undefined,[1]}}", "Ack: clock: "),
        ("{ack,{undefined,[{n,1,2}]}}", "Ack: clock: "),
        ("{ack,{undefined,{n,1}}}", "Ack: clock: list expected"),
        (f"{{disconnect,{SPEC},{{1,2,3}}}}", "Disconnect: disconnection: "),
        ("{disconnect,n,{1,2}}", "Disconnect: spec: "),
        ("{shuffle,[n],1,n}", "Shuffle: exchange: "),
        (manager("{hello,n}"), "unknown message hello with 2 elements"),
        (
            strategy("{#{},s}"),
            "Gossip: sender: a node's specification must be a map",
        ),
        (strategy("x"), "expected a tuple"),
    ],
)
def test_invalid_message_is_preserved_with_the_reason(text: str, reason: str) -> None:
    term = parse_term(text)

    message = messages.parse(term)

    assert isinstance(message, Unknown)
    assert reason in message.reason
    assert same(message.term(), term)


def test_messages_use_slots_and_are_hashable() -> None:
    for kind in _SHAPES.values():
        assert issubclass(kind, Message)
        assert not hasattr(object.__new__(kind), "__dict__")
    assert len({messages.Hello(Atom("n")), messages.Hello(Atom("n"))}) == 1
