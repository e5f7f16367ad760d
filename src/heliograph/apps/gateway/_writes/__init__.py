# SPDX-License-Identifier: Apache-2.0
"""Writes to devices: set points, leases, and their stored state."""
