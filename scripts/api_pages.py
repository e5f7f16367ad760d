# SPDX-License-Identifier: Apache-2.0
"""The pages of the API reference, and the modules that each one documents."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Page:
    """A page of the API reference.

    Attributes:
        title: Its heading.
        extra: The extra that its modules require, if any.
        modules: Module names relative to `heliograph`, separated by whitespace. The top-level
            package is written as ".".
    """

    title: str
    extra: str | None
    modules: str

    @property
    def module_names(self) -> list[str]:
        """The absolute names of the modules."""
        return [f"heliograph.{name}".rstrip(".") for name in self.modules.split()]


def _within(package: str, modules: str) -> str:
    return " ".join(f"{package}.{module}" for module in modules.split()) + " "


# A name that several modules export is documented on the first page that has it.
PAGES = {
    "core": Page("Core", None, ". typing"),
    "handlers": Page("Handlers and streams", None, "handlers stream"),
    "poller": Page("Poller", None, "poller process"),
    "testing": Page("Testing", None, "testing"),
    "catalog": Page("Catalogs", "catalog", "catalog"),
    "metrics": Page("Metrics", "catalog", "metrics testing.reporters"),
    "otel": Page("OTLP bridge and disk buffer", "otel", "otel otel_context store"),
    "web": Page("Live page and /metrics", "otel", "web"),
    "collect": Page("OTLP receiver", "otel", "apps apps.collect apps.collect.intake"),
    "modboss": Page(
        "Modbus",
        "modbus",
        "modboss "
        + _within("modboss", "operations device polling link transports faults errors fields")
        + _within("modboss", "schemas.settings codecs"),
    ),
    "modboss-profiles": Page(
        "Modbus profiles and SunSpec",
        "modbus",
        _within("modboss", "profiles profiles.vocabulary sunspec"),
    ),
    "modboss-virtual": Page(
        "Modbus simulator", "modbus", _within("modboss", "virtual snapshot pytest_plugin")
    ),
    "partisan": Page("Cluster nodes", "cluster", "partisan partisan.discovery partisan.faults"),
    "partisan-overlays": Page(
        "Overlays and broadcast trees",
        "cluster",
        "partisan.protocol.overlay "
        + _within("partisan.protocol.overlay", "interface hyparview views history probes")
        + _within("partisan.protocol.overlay", "islands sampling settings xbot scamp star")
        + _within("partisan.protocol", "plumtree broadcast_handlers relay causal"),
    ),
    "partisan-protocol": Page(
        "Sans-I/O cluster protocol",
        "cluster",
        "partisan.protocol "
        + _within("partisan.protocol", "core base_core mesh overlay_core broadcast_trees inputs")
        + _within("partisan.protocol", "effects config membership peers connection node_states")
        + _within("partisan.protocol", "counter_changes failure_detection witnesses")
        + _within("partisan.protocol", "failure_detection_driver heliograph_marks streams_by_peer")
        + _within("partisan.protocol", "acknowledged_messages monitors_and_calls"),
    ),
    "partisan-simulator": Page(
        "Cluster simulator",
        "cluster",
        "partisan.simulator "
        + _within("partisan.simulator", "network schedules scenario experiments scale graphs")
        + _within("partisan.simulator", "places report plots"),
    ),
    "erlang": Page(
        "Erlang terms",
        None,
        "erlang " + _within("erlang", "terms decode encode limits order frames errors text"),
    ),
    "partisan-wire": Page(
        "Partisan's wire format",
        "cluster",
        "partisan.wire " + _within("partisan.wire", "specs refs messages"),
    ),
    "beam": Page("BEAM observer", "beam", "beam apps.beam"),
    "gateway": Page("Gateway", "gateway", "apps.gateway apps.doctor"),
}
