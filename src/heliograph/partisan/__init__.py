# SPDX-License-Identifier: Apache-2.0
"""A cluster node that implements the wire protocol of Erlang's Partisan 5.

Start with `Node`. `heliograph.partisan.events` contains the typed events generated from
`catalogs/partisan.yaml`, `heliograph.partisan.wire` defines Erlang terms and protocol messages,
and `heliograph.partisan.protocol` implements the protocol without I/O (sans-I/O).
"""

from heliograph._util.import_errors import Extra

with Extra("cluster", "heliograph.partisan"):
    from heliograph.partisan.channels import Channel
    from heliograph.partisan.errors import (
        CallError,
        DecodeError,
        EncodeError,
        FrameError,
        InboxClosedError,
        InboxEmpty,
        JoinError,
        ListenError,
        LocalError,
        MismatchError,
        NameTakenError,
        NodeClosedError,
        NoReplyError,
        NotConnectedError,
        PartisanError,
        QueueFullError,
        RemoteError,
        StateError,
        UnknownHandlerError,
        UnknownNodeError,
    )
    from heliograph.partisan.limits import Admission, Limits
    from heliograph.partisan.local.inbox import Gap, Inbox, Overflow
    from heliograph.partisan.local.membership_changes import (
        Change,
        ChangeKind,
        Changes,
        NodeDown,
        NodeDownReason,
        NodeMonitor,
        Subscription,
    )
    from heliograph.partisan.managers import (
        ClientServer,
        CustomOverlay,
        FullMesh,
        HyParView,
        Manager,
        Own,
        ScampV1,
        ScampV2,
        Static,
    )
    from heliograph.partisan.node import BlockingNode, Node
    from heliograph.partisan.protocol import ProtocolConfig
    from heliograph.partisan.protocol.broadcast_handlers import BroadcastHandler
    from heliograph.partisan.protocol.failure_detection import DetectionConfig
    from heliograph.partisan.services.blocking import BlockingInbox
    from heliograph.partisan.services.members import Connection, Member
    from heliograph.partisan.services.processes import Monitor, Request
    from heliograph.partisan.transport.listening import PlaintextWarning
    from heliograph.partisan.transport.tls import Tls
    from heliograph.partisan.wire import Atom
    from heliograph.partisan.wire.refs import RemoteRef

__all__ = [
    "Admission",
    "Atom",
    "BlockingInbox",
    "BlockingNode",
    "BroadcastHandler",
    "CallError",
    "Change",
    "ChangeKind",
    "Changes",
    "Channel",
    "ClientServer",
    "Connection",
    "CustomOverlay",
    "DecodeError",
    "DetectionConfig",
    "EncodeError",
    "FrameError",
    "FullMesh",
    "Gap",
    "HyParView",
    "Inbox",
    "InboxClosedError",
    "InboxEmpty",
    "JoinError",
    "Limits",
    "ListenError",
    "LocalError",
    "Manager",
    "Member",
    "MismatchError",
    "Monitor",
    "NameTakenError",
    "NoReplyError",
    "Node",
    "NodeClosedError",
    "NodeDown",
    "NodeDownReason",
    "NodeMonitor",
    "NotConnectedError",
    "Overflow",
    "Own",
    "PartisanError",
    "PlaintextWarning",
    "ProtocolConfig",
    "QueueFullError",
    "RemoteError",
    "RemoteRef",
    "Request",
    "ScampV1",
    "ScampV2",
    "StateError",
    "Static",
    "Subscription",
    "Tls",
    "UnknownHandlerError",
    "UnknownNodeError",
]
