# SPDX-License-Identifier: Apache-2.0
"""The sans-I/O core of a full-mesh node, which turns inputs into effects.

`NodeCore.handle` takes one input and the current time, and returns effects for the driver to
execute in order. Time and randomness are injected, so the same inputs produce the same effects on
real sockets, in the simulator and when a recording is replayed.

`connection_pool` manages the connections to all peers, and `mesh` manages the membership. They
build on `peers` (required connections), `connection` (per-connection state), `membership` (the
member set), `streams_by_peer` (unacknowledged messages) and `monitors_and_calls`. `base_core`
dispatches each input to the responsible component.
"""

from heliograph.partisan._protocol.mesh import Mesh

__all__ = ["NodeCore"]


class NodeCore(Mesh):
    """The protocol state of one node. See `Mesh` for arguments and attributes."""
