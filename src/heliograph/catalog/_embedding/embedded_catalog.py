# SPDX-License-Identifier: Apache-2.0
"""Build the catalog that a generated module embeds. `_loading.module_format` reads it.

A library's module may be newer than the application's heliograph, which rejects a whole catalog
for one unknown key, except under `policy`. The embedded grammar is therefore frozen at 0.4.0, and
any other key moves to the same path in the extensions of the release that added it. A reader drops
a release's extensions as a whole if it doesn't know one of them, so a new key never joins those of
an earlier release.

A reader may ignore the extensions, so the rest must be valid and safe without them. In particular,
a new privacy setting must also be written as the nearest stricter setting that 0.4.0 has.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from heliograph.catalog._embedding.catalog_values import Values, serialize_catalog
from heliograph.catalog._loading.module_format import EXTENSIONS, LATER_EXTENSIONS
from heliograph.catalog._model import Document
from heliograph.catalog._policy import declarations_of, unexported_fields_of

# The keys of heliograph 0.4.0. Never add to them.
_DOCUMENTATION_KEYS: Final = {"brief", "note", "stability", "deprecated"}
_ENTRY_KEYS: Final = {
    "fields": {
        "type",
        "key",
        "unit",
        "attribute",
        "cardinality",
        "sensitivity",
        "context",
        "values",
        "examples",
        "erlang",
    },
    "events": {"measurements", "metadata", "severity", "log", "exceptions"},
    "spans": {
        "kind",
        "span_name",
        "metadata",
        "expected",
        "start",
        "stop",
        "exception",
        "erlang",
        "exceptions",
    },
    "metrics": {
        "instrument",
        "event",
        "measurement",
        "unit",
        "tags",
        "buckets",
        "monotonic",
        "keep",
        "drop",
        "cardinality_limit",
        "ended_by",
        "readings",
        "workers",
        "alert",
    },
}
_CATALOG_KEYS: Final = {"catalog", "version", "brief", "schema_url", "stability", *_ENTRY_KEYS}
_ALERT_KEYS: Final = {"above", "below", "quantile", "over", "for", "severity", "summary"}

# The keys that were added after 0.5.0, with their sections, oldest first.
_LATER_KEYS: Final = (("spans", "schedule"), ("metrics", "expired_by"))


def serialize_embedded(document: Document, *, typed: bool = False) -> Values:
    """Return the argument that a typed or standalone module passes to `heliograph.declare`."""
    values = serialize_catalog(document)
    policy = declarations_of(document, compact=True)
    if typed:
        policy |= {**unexported_fields_of(document), "typed": True}
    if later_extensions := _pop_later_extensions(values):
        policy[LATER_EXTENSIONS] = later_extensions
    if extensions := pop_extensions(values):
        policy[EXTENSIONS] = extensions
    return {**values, "policy": policy}


def _pop_later_extensions(values: Values) -> list[Values]:
    """Remove the keys that heliograph 0.5.0 would reject, and return them by release."""
    extensions = []
    for section, key in _LATER_KEYS:
        entries = values[section].items()
        if popped := {name: {key: entry.pop(key)} for name, entry in entries if key in entry}:
            extensions.append({section: popped})
    return extensions


def pop_extensions(values: Values) -> Values:
    """Remove the keys that heliograph 0.4.0 would reject from a catalog, and return them."""
    extensions = _pop_newer_keys(values, _CATALOG_KEYS)
    for section, keys in _ENTRY_KEYS.items():
        for name, entry in values[section].items():
            newer = _pop_newer_keys(entry, keys | _DOCUMENTATION_KEYS)
            # An alert moves as a whole, because a key such as `when` changes what the others mean.
            if "alert" in entry and _has_newer_alert(entry):
                newer["alert"] = entry.pop("alert")
            if newer:
                extensions.setdefault(section, {})[name] = newer
    return extensions


def _pop_newer_keys(values: Values, frozen_keys: Container[str]) -> Values:
    return {key: values.pop(key) for key in list(values) if key not in frozen_keys}


def _has_newer_alert(metric: Values) -> bool:
    alert = metric["alert"]
    keys = _ALERT_KEYS - {"over"} if metric["instrument"] == "last_value" else _ALERT_KEYS
    return isinstance(alert, list) or not alert.keys() <= keys
