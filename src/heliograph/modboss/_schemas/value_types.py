# SPDX-License-Identifier: Apache-2.0
"""The values of the `quantity` and `kind` options, which declare what a mapping represents.

They are spelled like the device and state classes of Home Assistant and ESPHome, so that an
imported configuration needs no translation.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias, get_args

Kind: TypeAlias = Literal["measurement", "total", "total_increasing", "setting", "diagnostic"]
KINDS: Final[tuple[Kind, ...]] = get_args(Kind)
"""A `total` may decrease. A `total_increasing` only decreases when it resets, such as every day."""

NUMERIC_QUANTITIES: Final = frozenset(
    {"absolute_humidity", "apparent_power", "aqi", "area", "atmospheric_pressure", "battery",
     "blood_glucose_concentration", "carbon_dioxide", "carbon_monoxide", "conductivity", "current",
     "data_rate", "data_size", "distance", "duration", "energy", "energy_distance",
     "energy_storage", "frequency", "gas", "humidity", "illuminance", "irradiance", "moisture",
     "monetary", "nitrogen_dioxide", "nitrogen_monoxide", "nitrous_oxide", "ozone", "ph", "pm1",
     "pm10", "pm25", "pm4", "power", "power_factor", "precipitation", "precipitation_intensity",
     "pressure", "reactive_energy", "reactive_power", "signal_strength", "sound_pressure", "speed",
     "sulphur_dioxide", "temperature", "temperature_delta", "volatile_organic_compounds",
     "volatile_organic_compounds_parts", "voltage", "volume", "volume_flow_rate", "volume_storage",
     "water", "weight", "wind_direction", "wind_speed"}
)  # fmt: skip
"""What a number measures. `battery` is the state of charge."""
BOOLEAN_QUANTITIES: Final = frozenset(
    {"battery", "battery_charging", "carbon_monoxide", "cold", "connectivity", "door",
     "garage_door", "gas", "heat", "light", "lock", "moisture", "motion", "moving", "occupancy",
     "opening", "plug", "power", "presence", "problem", "running", "safety", "smoke", "sound",
     "tamper", "update", "vibration", "window"}
)  # fmt: skip
"""What a boolean indicates."""
QUANTITY_NAMES: Final = NUMERIC_QUANTITIES | BOOLEAN_QUANTITIES
