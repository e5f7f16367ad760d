# SPDX-License-Identifier: Apache-2.0
"""The distro for zero-code auto-instrumentation with `opentelemetry-instrument` (the launcher).

    OTEL_PYTHON_DISTRO=heliograph opentelemetry-instrument python app.py

`heliograph._entry_points` imports this module only if that environment variable selects it.
"""

from __future__ import annotations

import logging
import os
from typing import Any, Final
lazy from importlib.metadata import EntryPoint

from opentelemetry.instrumentation.distro import BaseDistro

from heliograph.otel._lifecycle import start_pipeline
from heliograph.otel._process.bridge_registry import registry
from heliograph.otel._settings.configuration import Options

_CONFIGURATOR_ENV_VAR: Final = "OTEL_PYTHON_CONFIGURATOR"
_LAUNCHER_LOGGER: Final = "opentelemetry.instrumentation.auto_instrumentation._load"


class HeliographDistribution(BaseDistro):
    """Calls `configure(auto_instrument=True)`, which reads its settings from the environment."""

    def _configure(self, **_: Any) -> None:
        # Otherwise, another distro's configurator would set up a second export pipeline. The filter
        # hides the warning that the launcher logs for each configurator it skips.
        os.environ.setdefault(_CONFIGURATOR_ENV_VAR, "heliograph")
        logging.getLogger(_LAUNCHER_LOGGER).addFilter(_is_unrelated_to_configurators)
        registry.has_distro = True
        # Unlike `configure`, this doesn't release a spawned worker from its parent's scrubbers.
        start_pipeline(Options(auto_instrument=True)).launched = True

    def load_instrumentor(self, entry_point: EntryPoint, **_: Any) -> None:
        """Do nothing, because `configure` has already enabled all instrumentations."""


def _is_unrelated_to_configurators(record: logging.LogRecord) -> bool:
    return _CONFIGURATOR_ENV_VAR not in record.getMessage()
