# SPDX-License-Identifier: Apache-2.0
"""The Modbus/TCP proxy through which clients access devices via the gateway."""
