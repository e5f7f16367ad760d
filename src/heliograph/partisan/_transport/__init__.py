# SPDX-License-Identifier: Apache-2.0
"""The I/O layer of a node: connections, framing, flow control, TLS and the state file."""
