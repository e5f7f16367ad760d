# SPDX-License-Identifier: Apache-2.0
"""Plausibility checks: detect implausible readings and suggest corrections to the register map.

`roles` identifies each value by its classification, and `rules` checks the values against
each other. If a rule is violated, `checks` decodes the same registers in other ways (`map_changes`)
and suggests a change only if it makes the values consistent. If several changes fit equally well,
the warning lists them. A value that no device can have is reported even without a change.

`watch` uses earlier readings to distinguish a broken sensor from an incorrect register map. It
suggests no change if the map has produced plausible readings before, or if the value is frozen
while others fluctuate. That history is lost when the gateway restarts.

The rules are tolerant, so these errors go undetected:

- A sensor that is stuck at 0 or at another possible value.
- AC currents that are too high, which resemble a low power factor unless that is also read.
- Currents that are 1000 times too low, because power is only compared from 50 VA.
- A total that is ten times too high, unless the powers of its phases are also read.
- A power without a unit that is 1000 times too low, which resembles a value in kW.
"""

from heliograph._tools.plausibility.checks import Doubt, Plausibility, summaries
from heliograph._tools.plausibility.watch import Watch, inspect, lasting

__all__ = ["Doubt", "Plausibility", "Watch", "inspect", "lasting", "summaries"]
