# SPDX-License-Identifier: Apache-2.0
"""Plausibility checks: detect implausible readings and suggest corrections to the register map."""

from heliograph.modboss.plausibility.checks import Doubt, Plausibility, doubts, summaries
from heliograph.modboss.plausibility.watch import Watch, inspect, lasting

__all__ = ["Doubt", "Plausibility", "Watch", "doubts", "inspect", "lasting", "summaries"]
