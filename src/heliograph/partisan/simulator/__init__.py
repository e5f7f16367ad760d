# SPDX-License-Identifier: Apache-2.0
"""Deterministic simulation of clusters, using the production protocol code with fault injection.

A run depends only on its seed, so every failure can be reproduced.
"""

from heliograph.partisan.simulator._network import Network, NetworkConditions, SimulatedNode
from heliograph.partisan.simulator._schedules import Outcome, run_schedule

__all__ = ["Network", "NetworkConditions", "Outcome", "SimulatedNode", "run_schedule"]
