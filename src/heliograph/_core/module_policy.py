# SPDX-License-Identifier: Apache-2.0
"""Derive the declarations that a generated module doesn't list from the catalog that it embeds.

This is the counterpart of `heliograph.catalog._policy.declarations_of` for plain data, because
importing a module must not import the catalog loader.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from heliograph._argument_checks import SPAN_STAGES

type _Data = Mapping[str, Any]

CATALOG_VARIABLE: Final = "_CATALOG"
"""The global variable in which a standalone module embeds its catalog."""

_EXCEPTION_KEYS: Final = ("kind", "reason", "stacktrace")


def derived_declarations(catalog: _Data) -> dict[str, Any]:
    """Return an argument of `declare_policy` for the catalog of any release's generated module."""
    return {
        "declared_measurements": _declared_keys(catalog, "measurements"),
        "declared_metadata": _declared_keys(catalog, "metadata"),
        "unexported_bindings": [
            field.get("key", name)
            for name, field in catalog["fields"].items()
            if field.get("context") and field.get("attribute") == "none"
        ],
    }


def _declared_keys(catalog: _Data, part: str) -> dict[str, list[str]]:
    """Return the keys of each event's measurements or metadata. A span's events share theirs."""

    def keys_of(entries: Iterable[_Data]) -> list[str]:
        names = [use.removesuffix("?") for entry in entries for use in entry.get(part, ())]
        return [catalog["fields"].get(name, {}).get("key", name) for name in names]

    keys = {name: keys_of([_resolve_alias(catalog["events"], name)]) for name in catalog["events"]}
    for name in catalog["spans"]:
        span = _resolve_alias(catalog["spans"], name)
        shared = keys_of([span, *(span.get(stage, {}) for stage in SPAN_STAGES)])
        keys.update({f"{name}.{stage}": shared for stage in SPAN_STAGES})
        if part == "metadata":
            keys[f"{name}.exception"] = [*shared, *_EXCEPTION_KEYS]
    return keys


def _resolve_alias(entries: Mapping[str, _Data], name: str) -> _Data:
    """Return the entry that lists the fields of an event or span, which may have been renamed."""
    entry = entries[name]
    for _ in entries:  # bounded, because an edited module may have a cycle
        new_name = entry.get("deprecated", {}).get("renamed_to")
        if new_name not in entries:
            break
        entry = entries[new_name]
    return entry
