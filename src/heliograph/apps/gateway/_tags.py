# SPDX-License-Identifier: Apache-2.0
"""Adapts the catalogs for export: adds device tags as attributes, and removes noisy signals."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from types import MappingProxyType
from typing import Final

from heliograph.catalog import Document, FieldSpec, Use
from heliograph.catalog._catalog import Catalog

_VALUE_EVENT: Final = "gateway.device.value"
_UNREACHABLE_EVENT: Final = "modboss.link.unreachable"
_SERVE_SPAN: Final = "modboss.serve"
_TAGGED_EVENTS: Final = (
    _VALUE_EVENT,
    "gateway.device.status",
    "gateway.device.changed",
    "gateway.device.warned",
)
"""The events, and metrics of the same name, that carry a device's tags as attributes."""


def tag_key(name: str) -> str:
    """Return the metadata key under which events carry a tag."""
    return f"tag.{name}"


def with_tags(catalog: Catalog, names: Sequence[str]) -> Catalog:
    """Return a copy of the catalog in which device values have these additional attributes."""
    if not names:
        return catalog
    return Catalog(
        _add_tags(document, names) if _VALUE_EVENT in document.metrics else document
        for document in catalog.documents
    )


def without_values(catalog: Catalog) -> Catalog:
    """Return a copy of the catalog without the `gateway.device.value` metric."""
    return Catalog(
        replace(
            document,
            metrics=MappingProxyType(
                {name: metric for name, metric in document.metrics.items() if name != _VALUE_EVENT}
            ),
        )
        for document in catalog.documents
    )


def without_attempts(catalog: Catalog) -> Catalog:
    """Return a copy of the catalog in which failed connection attempts are not log events.

    An unreachable device causes one every second, and `gateway.device.failing` already reports the
    failure and its cause once.
    """
    return Catalog(
        replace(
            document,
            events=MappingProxyType(
                {
                    name: replace(event, log=event.log and name != _UNREACHABLE_EVENT)
                    for name, event in document.events.items()
                }
            ),
        )
        for document in catalog.documents
    )


def without_client_spans(catalog: Catalog) -> Catalog:
    """Return a copy of the catalog in which Modbus client requests produce metrics but no spans.

    A client may send many requests per second, and a span for each would flood the collector.
    """
    return Catalog(
        replace(
            document,
            spans=MappingProxyType(
                {name: span for name, span in document.spans.items() if name != _SERVE_SPAN}
            ),
        )
        for document in catalog.documents
    )


def _add_tags(document: Document, names: Sequence[str]) -> Document:
    tags = tuple(
        FieldSpec(tag_key(name), tag_key(name), "string", "A tag of the device", attribute=name)
        for name in names
    )
    tag_uses = tuple(Use(tag, required=False) for tag in tags)
    events, metrics = dict(document.events), dict(document.metrics)
    for name in _TAGGED_EVENTS:
        event = events[name]
        events[name] = replace(event, metadata=(*event.metadata, *tag_uses))
        if name in metrics:
            metrics[name] = replace(metrics[name], tags=(*metrics[name].tags, *tags))
    return replace(
        document,
        fields=MappingProxyType({**document.fields, **{tag.name: tag for tag in tags}}),
        events=MappingProxyType(events),
        metrics=MappingProxyType(metrics),
    )
