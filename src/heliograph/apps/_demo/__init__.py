# SPDX-License-Identifier: Apache-2.0
"""`heliograph demo`: simulated devices, a cluster of three gateways that poll them, and ten checks.

The gateways and the device simulator run as separate processes on the local machine.
"""

from __future__ import annotations

from heliograph.apps._demo.checks import checks
from heliograph.apps._demo.demo import Demo

__all__ = ["Demo", "checks"]
