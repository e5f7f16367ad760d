# SPDX-License-Identifier: Apache-2.0
"""Stand-ins for libraries and instrumentations that the test environment doesn't have."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

_INSTRUMENTOR = """
from opentelemetry.instrumentation.instrumentor import BaseInstrumentor

class Instrumentor{number}(BaseInstrumentor):
    def instrumentation_dependencies(self):
        return {dependencies!r}

    def _instrument(self, **options):
        {statement}

    def _uninstrument(self, **options):
        pass
"""


def install_distribution(site: Path, name: str, requires: Iterable[str] = ()) -> Path:
    """Write a distribution's metadata, and return its directory."""
    info = site / f"{name.replace('-', '_')}-1.0.dist-info"
    info.mkdir()
    requirements = "".join(f"Requires-Dist: {requirement}\n" for requirement in requires)
    (info / "METADATA").write_text(f"Name: {name}\nVersion: 1.0\n{requirements}", "utf-8")
    return info


def install_library(site: Path, name: str) -> None:
    """Install an empty module as a distribution with the same name."""
    (install_distribution(site, name) / "top_level.txt").write_text(name, "utf-8")
    (site / f"{name}.py").touch()


def install_instrumentation(
    site: Path,
    module: str,
    *names: str,
    source: str = "",
    statement: str = "print({name!r})",
    dependencies: Iterable[str] = (),
) -> None:
    """Install `opentelemetry.instrumentation.MODULE`, with an entry point for each name.

    Args:
        site: A directory on the module search path.
        module: The end of the module's name, from which the distribution gets its name too.
        *names: The names of the entry points.
        source: The start of the module.
        statement: What enabling an entry point does. By default, it prints its name.
        dependencies: The versions of the library that it supports.
    """
    module = f"opentelemetry.instrumentation.{module}"
    entries = ["[opentelemetry_instrumentor]"]
    for number, name in enumerate(names):
        entries.append(f"{name} = {module}:Instrumentor{number}")
        source += _INSTRUMENTOR.format(
            number=number, dependencies=list(dependencies), statement=statement.format(name=name)
        )
    info = install_distribution(site, module.replace(".", "-").replace("_", "-"))
    (info / "entry_points.txt").write_text("\n".join(entries), "utf-8")
    directory = site.joinpath(*module.split("."))
    directory.mkdir(parents=True)
    (directory / "__init__.py").write_text(source, "utf-8")
