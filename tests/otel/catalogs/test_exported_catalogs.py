# SPDX-License-Identifier: Apache-2.0
"""Catalogs that are added to a running bridge are checked against the earlier ones."""

from __future__ import annotations

import pytest

from heliograph.catalog import Catalog, CatalogError, load_text
from heliograph.otel._catalogs.exported_catalogs import ExportedCatalogs


def create_document(name, *, namespace=None, sensitivity="public"):
    return load_text(f"""
catalog: {name}
version: 1.0.0
brief: A library
fields:
  owner:
    {{type: string, brief: The owner, attribute: late.owner, sensitivity: {sensitivity}}}
events:
  {namespace or name}.opened: {{brief: Opened, metadata: [owner]}}
""")


def test_merged_catalog_only_changes_when_a_catalog_is_added():
    initial = Catalog([create_document("quay")])
    catalogs = ExportedCatalogs(initial)
    assert catalogs.merged is initial

    catalogs.add(create_document("crane"))

    assert "crane" in catalogs
    assert list(catalogs.merged.events) == ["quay.opened", "crane.opened"]
    assert catalogs.merged is catalogs.merged


def test_catalog_that_repeats_an_event_is_rejected():
    catalogs = ExportedCatalogs(Catalog([]))
    catalogs.add(create_document("quay"))

    with pytest.raises(CatalogError, match="already declared"):
        catalogs.add(create_document("crane", namespace="quay"))

    assert "crane" not in catalogs
    assert len(catalogs.merged.documents) == 1


def test_sensitive_attribute_applies_to_earlier_and_later_catalogs():
    catalogs = ExportedCatalogs(Catalog([create_document("quay")]))
    catalogs.add(create_document("crane", sensitivity="sensitive"))

    added = catalogs.add(create_document("barge"))

    assert added.fields["owner"].sensitive
    assert all(document.fields["owner"].sensitive for document in catalogs.merged.documents)
