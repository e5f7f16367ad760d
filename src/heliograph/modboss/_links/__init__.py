# SPDX-License-Identifier: Apache-2.0
"""The implementation of `heliograph.modboss.Link`: connections, framing and queuing."""
