# SPDX-License-Identifier: Apache-2.0
"""Configures the gateway's OTLP export, and reports the status of its disk buffer."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import unquote

from heliograph._util.files.problems import FileProblem
from heliograph.apps._beam import ExportConfig
from heliograph.apps.gateway._config.gateway_config import GatewayConfig, Otlp
from heliograph.apps.gateway._state_files import location_digest
from heliograph.apps.gateway._tags import (
    with_tags,
    without_attempts,
    without_client_spans,
    without_values,
)
from heliograph.catalog import Catalog, ConfigError
from heliograph.catalog._find import load_installed
from heliograph.modboss.profiles.hardware import instead
from heliograph.store import Store
from heliograph.store._settings import SIGNALS
lazy from heliograph import otel
lazy from heliograph.otel import Bridge, ConfigurationError, TailSampling
lazy from heliograph.otel._settings.configuration import (
    Options,
    Settings,
    resolve_settings,
    sdk_exporter_names,
)
lazy from heliograph.otel._settings.sdk_exporters import find_installed
lazy from heliograph.otel._settings.variable_parsing import Environment

_DEFAULT_SERVICE_NAME: Final = "heliograph-gateway"
_ENDPOINT_ENV_VARS: Final = tuple(
    f"OTEL_EXPORTER_OTLP_{part}ENDPOINT" for part in ("", "TRACES_", "METRICS_", "LOGS_")
)


def is_exported(config: GatewayConfig) -> bool:
    """Return whether the gateway file or an `OTEL_*` environment variable enables the export."""
    return _has_collector(config) or bool(_named_exporters())


def _has_collector(config: GatewayConfig) -> bool:
    return config.otlp is not None or any(os.environ.get(name) for name in _ENDPOINT_ENV_VARS)


def _named_exporters() -> dict[str, list[str]]:
    """Return the installed SDK exporters that `OTEL_*_EXPORTER` names, by signal."""
    if not any(os.environ.get(f"OTEL_{signal.upper()}_EXPORTER") for signal in SIGNALS):
        return {}  # a gateway without an export doesn't import OpenTelemetry
    exporters: dict[str, list[str]] = {}
    for signal in SIGNALS:
        for name in sdk_exporter_names(signal, Environment()):
            if find_installed(signal, name) is not None:
                exporters.setdefault(signal, []).append(name)
    return exporters


def service(otlp: Otlp | None) -> str | None:
    """Return the service name, or None if an `OTEL_*` environment variable provides it."""
    if otlp is not None and otlp.service_name is not None:
        return otlp.service_name
    if os.environ.get("OTEL_SERVICE_NAME") or _environment_attributes().get("service.name"):
        return None
    return _DEFAULT_SERVICE_NAME


def instance(config: GatewayConfig) -> str:
    """Return the `service.instance.id`, which is stable across restarts.

    An ID in `OTEL_RESOURCE_ATTRIBUTES` takes precedence over the gateway's name. A standalone
    gateway is named after its host, so a hash of its file's location is appended to that name.
    Otherwise, a collector would merge the totals of two gateways with the same host name.
    """
    if configured := _environment_attributes().get("service.instance.id"):
        return configured
    standalone = config.cluster is None
    return f"{config.name}-{location_digest(config.path)[:8]}" if standalone else config.name


def _environment_attributes() -> dict[str, str]:
    """Parse `OTEL_RESOURCE_ATTRIBUTES` without the bridge, which a scraped gateway doesn't load."""
    entries = os.environ.get("OTEL_RESOURCE_ATTRIBUTES", "").split(",")
    pairs = (entry.partition("=") for entry in entries)
    return {key.strip(): unquote(value.strip()) for key, _, value in pairs}


def _options(config: GatewayConfig) -> dict[str, Any]:
    otlp = config.otlp
    options: dict[str, Any] = {}
    if otlp is not None:
        for name in ("endpoint", "protocol", "headers", "signals", "metric_interval", "delay"):
            options[name] = getattr(otlp, name)
        options["staleness_markers"] = otlp.staleness_markers
        if otlp.quiet_spans:
            options["tail_sampling"] = TailSampling(quiet_spans=otlp.quiet_spans)
    elif not _has_collector(config) and (exporters := _named_exporters()):
        options["signals"] = list(exporters)
        if all(names == ["console"] for names in exporters.values()):
            options["endpoint"] = "none"
    return {
        **options,
        "disk_buffer": config.disk_buffer,
        "service_name": service(otlp),
        "resource_attributes": {"service.instance.id": instance(config)},
    }


def beam_export_config(config: GatewayConfig) -> ExportConfig:
    """Return the export configuration for the observed BEAM nodes, each a separate service."""
    otlp = {} if config.otlp is None else _options(config)
    for option_name in ("disk_buffer", "service_name", "resource_attributes", "tail_sampling"):
        otlp.pop(option_name, None)
    return ExportConfig(config.beam, otlp.pop("endpoint", None), otlp=otlp)


def settings(config: GatewayConfig, *, strict: bool = True) -> Settings:
    """Resolve the export settings from the gateway file and the environment.

    Args:
        config: The gateway file.
        strict: Whether to also reject invalid environment variables that the export ignores.

    Raises:
        ConfigError: A setting is invalid.
    """
    try:
        return resolve_settings(Options(**_options(config)), strict=strict)
    except ConfigurationError as error:
        raise _to_config_error(error, config.otlp) from error


def check_export(config: GatewayConfig) -> None:
    """Validate the export settings, including the `OTEL_*` environment variables.

    Raises:
        ConfigError: A setting is invalid.
    """
    if is_exported(config):
        settings(config)


def export(config: GatewayConfig) -> Bridge:
    """Start the export."""
    installed = Catalog(load_installed())  # unlike `load()`, this ignores the working directory
    catalog = with_tags(without_client_spans(without_attempts(installed)), config.tags)
    if config.handlers is not None and instead in config.handlers:
        catalog = without_values(catalog)
    try:
        return otel.configure(**_options(config), catalogs=catalog)
    except otel.ConfigurationError as error:
        raise _to_config_error(error, config.otlp) from error


def _to_config_error(error: Any, otlp: Otlp | None) -> ConfigError:
    where = None if otlp is None else otlp.where
    return ConfigError([FileProblem(str(problem), where) for problem in error.faults])


class DiskBufferStatus:
    """Reports the status of a gateway's disk buffer."""

    def __init__(self, store: Callable[[], Store | None]) -> None:
        self._store = store

    def problems(self) -> dict[str, Exception]:
        """Return the error that prevents writing to the buffer, if any, keyed by its directory."""
        store = self._store()
        if store is None or store.problem is None:
            return {}
        return {str(store.settings.directory): OSError(store.problem)}

    def state(self) -> dict[str, Any]:
        """Describe the buffered data as JSON-compatible data. Empty without a disk buffer."""
        store = self._store()
        if store is None:
            return {}
        signals = {
            signal: {
                "items": waiting.items,
                "bytes": waiting.size,
                **({"since": waiting.since / 1e9} if waiting.since else {}),
            }
            for signal in SIGNALS
            if (waiting := store.waiting(signal)).items
        }
        problem = {} if store.problem is None else {"problem": store.problem}
        return {
            "directory": str(store.settings.directory),
            "limit": store.settings.size,
            **problem,
            "waiting": signals,
        }
