# SPDX-License-Identifier: Apache-2.0
"""Emits the events of `vault.yaml`, by name or through the handles of a generated module.

Run as a module, this writes the generated modules and the pickled handles to the working directory.
"""

from __future__ import annotations

import pickle
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import heliograph

CATALOG = Path(__file__).with_name("vault.yaml")
_EVENTS = ["opened", "sized", "noted"]
_SPANS = ["audit", "find", "check", "ask", "judge"]
EVENT_NAMES = [f"vault.{name}" for name in _EVENTS] + [
    f"vault.{name}.{suffix}" for name in _SPANS for suffix in ("start", "stop", "exception")
]


class Vault:
    """Creating an instance gives the process the catalog, in one of the ways in `runs.FACTORS`.

    Attributes:
        headers: The propagation headers of each call of `emit`.
    """

    def __init__(self, source: str) -> None:
        self.headers: list[dict[str, str]] = []
        self._is_standalone = source == "standalone"
        self._handles: Mapping[str, Any] = {}
        if source == "loaded":
            import_module("heliograph.catalog").load(CATALOG)
        elif source in {"typed", "standalone"}:
            self._handles = vars(import_module(f"vault_{source}"))
        elif source == "pickled":
            self._handles = pickle.loads(Path("../handles.pickle").read_bytes())

    def execute(self, name: str, metadata: Mapping[str, Any], **measurements: object) -> None:
        if self._handles:
            self._handles[name.upper()].execute(measurements, metadata)
        else:
            heliograph.execute(f"vault.{name}", measurements, metadata)

    def span(self, name: str, **metadata: object) -> Any:
        if self._handles:
            return self._handles[name.upper()](**metadata)
        return heliograph.span(f"vault.{name}", metadata)

    def emit(
        self,
        metadata: Mapping[str, Any] | None = None,
        measurements: Mapping[str, Any] | None = None,
        context: Mapping[str, Any] | None = None,
    ) -> None:
        """Send values through an event, a span that stops, a span that fails and the baggage."""
        metadata = metadata or {}
        measurements = {"weight": 1, **(measurements or {})}
        with heliograph.bind(**context or {}, baggage=True):
            with self.span("audit", **metadata) as audit:
                audit.measurements.update(measurements)
                self.execute("opened", metadata, **measurements)  # in a span, it gets an exemplar
            self.fail("audit", "closed", **metadata)
            self.headers.append({})
            heliograph.propagator().inject(self.headers[-1])

    def fail(self, name: str, message: str, **metadata: object) -> None:
        with suppress(ValueError), self.span(name, **metadata):
            raise ValueError(message)

    def reject(self, name: str, key: str, reason: str) -> None:
        """End a span with a failed result, which is an exception in a standalone module."""
        with self.span(name) as span:
            span.metadata[key] = (RuntimeError if self._is_standalone else heliograph.Error)(reason)


def _generate() -> None:
    from heliograph._tools.generators import python, standalone
    from heliograph.catalog import load_text

    text = CATALOG.read_text("utf-8")
    Path("vault_typed.py").write_text(python.render(load_text(text)), "utf-8")
    without_bound_tags = load_text(
        text.replace(", origin, tenant, zone]", "]")
    )  # it doesn't support them
    Path("vault_standalone.py").write_text(standalone.render(without_bound_tags), "utf-8")
    typed = vars(import_module("vault_typed"))
    handles = {name.upper(): typed[name.upper()] for name in _EVENTS + _SPANS}
    Path("handles.pickle").write_bytes(pickle.dumps(handles))


if __name__ == "__main__":
    _generate()
