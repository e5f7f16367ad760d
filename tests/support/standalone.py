# SPDX-License-Identifier: Apache-2.0
"""Generate standalone modules in memory, and control the providers that they find."""

from __future__ import annotations

import ast
from functools import cache
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import module_from_spec
from pathlib import Path
from types import CodeType
from typing import TYPE_CHECKING, Any

from opentelemetry import logs as logs_api
from opentelemetry import metrics, trace

from heliograph._tools.generators import standalone, standalone_runtime
from heliograph.catalog import load_text

if TYPE_CHECKING:
    import pytest

    from tests.support.sdk_application import SdkApplication


@cache
def _compile_module(catalog: str) -> CodeType:
    """Generate and compile a module, which is too slow to repeat for each test.

    Its lines are numbered like those of the runtime's file, so that they count toward coverage.
    """
    source = standalone.render(load_text(catalog))
    runtime = Path(standalone_runtime.__file__)
    first_line = "from __future__ import annotations"
    offset = runtime.read_text("utf-8").splitlines().index(first_line)
    offset -= source.splitlines().index(first_line)
    return compile(ast.increment_lineno(ast.parse(source), offset), runtime, "exec")


def import_standalone(catalog: str, name: str = "library_telemetry") -> Any:
    """Return a new standalone module for a catalog's YAML, as if it had just been imported."""
    loader = SourceFileLoader(name, standalone_runtime.__file__)
    module = module_from_spec(ModuleSpec(name, loader))
    exec(_compile_module(catalog), vars(module))
    return module


def set_providers(application: SdkApplication | None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Set or clear OpenTelemetry's global providers, which an application can only set once."""
    providers = {} if application is None else application.providers()
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", providers.get("tracer_provider"))
    monkeypatch.setattr(metrics._internal, "_METER_PROVIDER", providers.get("meter_provider"))
    monkeypatch.setattr(logs_api._internal, "_LOGGER_PROVIDER", providers.get("logger_provider"))
