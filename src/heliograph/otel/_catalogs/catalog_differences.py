# SPDX-License-Identifier: Apache-2.0
"""Handles the differences between an exported catalog and the other versions that it meets."""

from __future__ import annotations

import logging
from collections.abc import Container
from dataclasses import fields
from typing import Final

from heliograph._core.policy import declare_policy, record
from heliograph._secret_patterns.urls import HTTP_ROUTE, URL_ATTRIBUTES
from heliograph.catalog import Catalog
from heliograph.catalog._model import Document
from heliograph.metrics import Definition, from_catalog

_log: Final = logging.getLogger("heliograph.otel")


def withhold_unrecognized_urls(document: Document, replaced_events: Container[str] = ()) -> None:
    """Stop exporting the fields that another version of a catalog would redact as URLs.

    The export recognizes a URL by its attribute, and the secrets in its path by the route. If
    `document` lacks either declaration, it would export the secrets. It only exports the fields
    of `replaced_events` as the tags of its metrics.
    """
    policy = record.policy
    tags = {tag.key for metric in document.metrics.values() for tag in metric.tags}
    metadata: dict[str, list[str]] = {}
    for name in document.events.keys() & policy.url_metadata.keys():
        urls = policy.url_metadata[name]
        event = document.events[name]
        carried = [*event.context, *(use.field for use in event.metadata)]
        attributes = {field.key: field.attribute for field in carried if field.attribute}
        lacks_route = HTTP_ROUTE in urls.values() and HTTP_ROUTE not in attributes.values()
        if keys := [
            key
            for key, attribute in attributes.items()
            if urls.get(key) in URL_ATTRIBUTES
            and (lacks_route or attribute not in URL_ATTRIBUTES)
            and (key in tags or name not in replaced_events)
        ]:
            metadata[name] = keys
    context = [  # spans and log records already redact these, whichever catalog declares the URL
        field.key
        for field in document.fields.values()
        if field.context
        and field.key in tags
        and field.attribute not in URL_ATTRIBUTES
        and not URL_ATTRIBUTES.isdisjoint(policy.context_attributes.get(field.key, ()))
    ]
    if metadata:
        declare_policy({"unexported_metadata": metadata})
    if context:
        declare_policy({"unexported_context": {document.name: context}})


def warn_about_redefinitions(pickled: Document, own: Document) -> None:
    """Log what a module's catalog defines differently from the pickled copy that it replaces.

    A running export can't redefine a metric or a context field.
    """
    names = []
    for started, wanted in (
        (_metrics(pickled), _metrics(own)),
        (_context_fields(pickled), _context_fields(own)),
    ):
        names += [name for name in started.keys() & wanted.keys() if started[name] != wanted[name]]
    if names:
        _log.warning(
            "A pickled handle brought the catalog %r (%s) before its module (%s) was imported, so "
            "these metrics and context fields keep their pickled definition: %s. Restart the "
            "process, and import the module before it receives tasks.",
            own.name,
            pickled.version,
            own.version,
            ", ".join(sorted(names)),
        )


def _metrics(document: Document) -> dict[str, object]:
    return {
        definition.name: _settings_of(definition)
        for definition in from_catalog(Catalog([document]))
    }


def _settings_of(definition: Definition) -> dict[str, object]:
    """Return what determines a metric's data. Definitions themselves are compared by identity."""
    settings = {field.name: getattr(definition, field.name) for field in fields(definition)}
    del settings["description"], settings["scope"]
    # Each definition has separate functions that count the spans in flight.
    return {name: value for name, value in settings.items() if not callable(value)}


def _context_fields(document: Document) -> dict[str, object]:
    return {
        field.key: (field.context, field.type, field.attribute)
        for field in document.fields.values()
        if field.context and field.attribute is not None  # the policy withholds the others
    }
