# SPDX-License-Identifier: Apache-2.0
"""The sans-I/O cluster protocol: state machines with no sockets, clock or global randomness.

`NodeCore` is one full-mesh node, which turns inputs into effects. `Delivery` tracks acknowledged
messages.
"""

from heliograph.partisan._protocol.config import ProtocolConfig
from heliograph.partisan._protocol.core import NodeCore
from heliograph.partisan._protocol.membership import MembershipState
from heliograph.partisan._protocol.mesh import MEMBERSHIP

__all__ = [
    "MEMBERSHIP",
    "MembershipState",
    "NodeCore",
    "ProtocolConfig",
]
