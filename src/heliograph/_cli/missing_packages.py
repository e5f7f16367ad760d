# SPDX-License-Identifier: Apache-2.0
"""Installation hints for missing optional dependencies (extras)."""

from __future__ import annotations

from typing import Final

from heliograph._util.import_errors import install_hint

# Commands that are not listed only need the `cli` extra.
_EXTRA_BY_COMMAND: Final = {
    "beam": "beam",
    "buffer": "otel",
    "cluster": "cluster",
    "collect": "otel",
    "demo": "gateway",
    "gateway": "gateway",
    "modbus": "modbus",
}
# Packages that the command's extra may not include.
_EXTRA_BY_PACKAGE: Final = {"grpc": "otel-grpc", "dns": "dns", "rich": "cli"}

# Maps import names to distribution names.
_DISTRIBUTIONS: Final = {
    "anyio": "anyio",
    "click": "click",
    "dns": "dnspython",
    "google": "opentelemetry-proto",
    "grpc": "grpcio",
    "h11": "h11",
    "openpyxl": "openpyxl",
    "opentelemetry": "opentelemetry-proto",
    "pymodbus": "pymodbus",
    "rich": "rich",
    "serial": "pyserial",
    "yaml": "PyYAML",
}


def hint(command: str, package: str) -> str | None:
    """Return the installation hint for a missing package, or None if no extra provides it."""
    if package not in _DISTRIBUTIONS:
        return None
    extra = _EXTRA_BY_PACKAGE.get(package) or _EXTRA_BY_COMMAND.get(command, "cli")
    if package == "click" and extra not in {"beam", "cli", "gateway"}:  # these include click
        extra = f"cli,{extra}"
    return f"this command needs {_DISTRIBUTIONS[package]}: {install_hint(extra)}"
