# SPDX-License-Identifier: Apache-2.0
"""`heliograph catalog`: create, inspect, validate and compare catalogs, and generate files."""

from __future__ import annotations

from typing import Final

import click

from heliograph._cli.lazy_commands import LazyCommand, LazyGroup

__all__ = ["catalog"]

_PACKAGE: Final = "heliograph._cli.catalog"

_COMMANDS: Final = {
    "new": LazyCommand(f"{_PACKAGE}.new:new", "Create a commented starter catalog"),
    "draft": LazyCommand(f"{_PACKAGE}.draft:draft", "Draft a catalog from emitted events"),
    "list": LazyCommand(f"{_PACKAGE}.listing:list_events", "List events"),
    "show": LazyCommand(f"{_PACKAGE}.showing:show", "Show the details of an event or span"),
    "check": LazyCommand(f"{_PACKAGE}.checking:check", "Validate and lint catalogs"),
    "diff": LazyCommand(f"{_PACKAGE}.comparing:diff", "Find breaking changes between versions"),
    "scan": LazyCommand(f"{_PACKAGE}.checking:scan", "Compare Python source with catalogs"),
    "python": LazyCommand(f"{_PACKAGE}.generating:python", "Generate a typed module of events"),
    "markdown": LazyCommand(f"{_PACKAGE}.generating:markdown", "Generate a reference page"),
    "weaver": LazyCommand(f"{_PACKAGE}.generating:weaver", "Generate a registry for Weaver"),
    "grafana": LazyCommand(f"{_PACKAGE}.generating:grafana", "Generate a Grafana dashboard"),
    "vmui": LazyCommand(f"{_PACKAGE}.generating:vmui", "Generate a dashboard for VictoriaMetrics"),
    "alerts": LazyCommand(f"{_PACKAGE}.generating:alerts", "Generate Prometheus alert rules"),
    "alertmanager": LazyCommand(
        f"{_PACKAGE}.generating:alertmanager", "Write an Alertmanager configuration"
    ),
    "schema": LazyCommand(f"{_PACKAGE}.generating:schema", "Print the JSON Schema of the format"),
    "generate": LazyCommand(
        f"{_PACKAGE}.generating:generate", "Generate all files listed in pyproject.toml"
    ),
}

_EPILOG: Final = """\b
Examples:
  heliograph catalog new shop
  heliograph catalog draft app.py
  heliograph catalog show shop.checkout.stop shop.yaml
  heliograph catalog python shop.yaml --output src/shop/events.py
"""


@click.group(cls=LazyGroup, lazy=_COMMANDS, epilog=_EPILOG)
def catalog() -> None:
    """Create, inspect, validate and compare catalogs, and generate files from them.

    CATALOG is the name of an installed catalog or the path of a YAML file. By default, commands
    use the catalogs listed in the project's pyproject.toml and all installed catalogs.
    """
