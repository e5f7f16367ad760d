# SPDX-License-Identifier: Apache-2.0
"""The implementation of `heliograph.modboss.link.Link`: connections, framing and queuing."""
