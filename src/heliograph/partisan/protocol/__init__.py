# SPDX-License-Identifier: Apache-2.0
"""The sans-I/O cluster protocol: state machines with no sockets, clock or global randomness.

`NodeCore` is one full-mesh node, which turns inputs into effects. `Delivery` tracks acknowledged
messages.
"""

from heliograph._util import module_aliases
from heliograph.partisan.protocol.acknowledged_messages import (
    DeliveryConfig,
    IncomingStream,
    OutgoingStream,
    Verdict,
)
from heliograph.partisan.protocol.config import ProtocolConfig
from heliograph.partisan.protocol.core import CORE_NAMES, NodeCore
from heliograph.partisan.protocol.effects import Effect
from heliograph.partisan.protocol.heliograph_marks import (
    Identity,
    is_heliograph,
    is_ours,
    new_identity,
    read_actor,
)
from heliograph.partisan.protocol.inputs import Input, TimerKey
from heliograph.partisan.protocol.membership import MembershipState, OrSet
from heliograph.partisan.protocol.mesh import MEMBERSHIP, Statistics
from heliograph.partisan.protocol.streams_by_peer import Delivery

__all__ = [
    "CORE_NAMES",
    "MEMBERSHIP",
    "Delivery",
    "DeliveryConfig",
    "Effect",
    "Identity",
    "IncomingStream",
    "Input",
    "MembershipState",
    "NodeCore",
    "OrSet",
    "OutgoingStream",
    "ProtocolConfig",
    "Statistics",
    "TimerKey",
    "Verdict",
    "is_heliograph",
    "is_ours",
    "new_identity",
    "read_actor",
]

module_aliases.register(__name__)
