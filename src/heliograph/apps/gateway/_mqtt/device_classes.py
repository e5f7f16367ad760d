# SPDX-License-Identifier: Apache-2.0
"""The sensor device classes of Home Assistant 2024.12, and the units that it accepts for each."""

from __future__ import annotations

from typing import Final

UNITS_BY_CLASS: Final[dict[str, frozenset[str | None]]] = {
    device_class: frozenset(None if unit == "-" else unit for unit in units.split())
    for classes, units in {
        "apparent_power": "VA",
        "aqi ph": "-",
        "area": "mm² cm² m² km² ha in² ft² yd² mi² ac",
        "battery humidity moisture": "%",
        "blood_glucose_concentration": "mg/dL mmol/L",
        "carbon_dioxide carbon_monoxide": "ppm",
        "conductivity": "S/cm mS/cm µS/cm",
        "current": "A mA",
        "data_rate": "bit/s kbit/s Mbit/s Gbit/s B/s kB/s MB/s GB/s KiB/s MiB/s GiB/s",
        "data_size": "bit kbit Mbit Gbit B kB MB GB TB KiB MiB GiB TiB",
        "distance": "mm cm m km in ft yd mi nmi",
        "duration": "ms s min h d",
        "energy energy_storage": "Wh kWh MWh GWh TWh J kJ MJ GJ cal kcal Mcal Gcal",
        "frequency": "Hz kHz MHz GHz",
        "gas": "m³ ft³ CCF",
        "illuminance": "lx",
        "irradiance": "W/m² BTU/(h⋅ft²)",
        "nitrogen_dioxide nitrogen_monoxide nitrous_oxide ozone sulphur_dioxide": "µg/m³",
        "pm1 pm10 pm25 volatile_organic_compounds": "µg/m³",
        "power": "W kW",
        "power_factor": "% -",
        "precipitation": "mm cm in",
        "precipitation_intensity": "mm/h mm/d in/h in/d",
        "pressure atmospheric_pressure": "Pa hPa kPa bar cbar mbar mmHg inHg psi",
        "reactive_power": "var",
        "signal_strength": "dB dBm",
        "sound_pressure": "dB dBA",
        "speed wind_speed": "mm/s m/s km/h in/s ft/s mph kn Beaufort",
        "temperature": "°C °F K",
        "volatile_organic_compounds_parts": "ppm ppb",
        "voltage": "V mV µV",
        "volume volume_storage": "mL L m³ gal ft³ CCF",
        "volume_flow_rate": "mL/s L/min m³/h gal/min ft³/min",
        "water": "L m³ gal ft³ CCF",
        "weight": "µg mg g kg oz lb st",
    }.items()
    for device_class in classes.split()
}


def device_class(quantity: str | None, unit: str | None) -> dict[str, str]:
    """Return an entity's `device_class` entry, or nothing if Home Assistant would reject it."""
    if quantity is None:
        return {}
    is_accepted = quantity == "monetary" or unit in UNITS_BY_CLASS.get(quantity, ())  # any currency
    return {"device_class": quantity} if is_accepted else {}
