# SPDX-License-Identifier: Apache-2.0
"""Performs the workload's operations through each API that emits events."""

from __future__ import annotations

import sys
from contextlib import suppress
from types import ModuleType
from typing import Any

import heliograph
from heliograph._tools.generators import python
from heliograph.catalog import load_text
from tests.parity.quarry import CRUSH, catalog_text
from tests.parity.workload import Operation
from tests.support.standalone import import_standalone


class Emitter:
    """Calls `execute` and `span` with an event's name."""

    def __init__(self) -> None:
        self.telemetry = heliograph.Telemetry()

    def perform(self, operation: Operation) -> None:
        if operation.name != CRUSH:
            metadata = operation.metadata | operation.result
            self.emit(operation.name, dict(operation.measurements), metadata)
            return
        with suppress(ValueError, KeyError), self.open_span(dict(operation.metadata)) as span:
            span.fill(operation.measurements, operation.result)
            for child in operation.children:
                self.perform(child)
            if operation.raises:
                raise operation.raises

    def emit(self, name: str, measurements: dict[str, Any], metadata: dict[str, Any]) -> None:
        self.telemetry.execute(name, measurements, metadata)

    def open_span(self, metadata: dict[str, Any]) -> Any:
        return self.telemetry.span(CRUSH, metadata)


class UndeclaredEmitter(Emitter):
    """Marks the expected exception itself, because no catalog declares it."""

    def open_span(self, metadata: dict[str, Any]) -> Any:
        return super().open_span(metadata).expect(KeyError)


class BatchEmitter(Emitter):
    """Calls a handle's `execute_many`, for which the metrics have separate code."""

    def emit(self, name: str, measurements: dict[str, Any], metadata: dict[str, Any]) -> None:
        self.telemetry.event(name).execute_many([(measurements, metadata)])


class ModuleEmitter(Emitter):
    """Calls the handles of a generated module, which declares the catalog to the process."""

    def __init__(self, *, standalone: bool) -> None:
        self.telemetry = heliograph.default()
        self.module = import_standalone(catalog_text()) if standalone else _import_typed_module()

    def emit(self, name: str, measurements: dict[str, Any], metadata: dict[str, Any]) -> None:
        handle = getattr(self.module, name.removeprefix("quarry.").upper())
        handle(**measurements, **metadata)

    def open_span(self, metadata: dict[str, Any]) -> Any:
        return self.module.CRUSH(**metadata)


def _import_typed_module() -> ModuleType:
    module = ModuleType("quarry_events")
    source = python.render(load_text(catalog_text()))
    sys.modules[module.__name__] = module
    try:
        exec(source, vars(module))
    finally:
        del sys.modules[module.__name__]
    return module
