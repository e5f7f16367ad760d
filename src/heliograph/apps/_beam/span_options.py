# SPDX-License-Identifier: Apache-2.0
"""Validate and apply the node options `span_names` and `quiet_spans`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from heliograph._util.files.problems import FileProblem, did_you_mean
from heliograph.beam._catalogs import APPLICATIONS, read
from heliograph.catalog import Catalog, CatalogError
from heliograph.catalog._mapping.span_names import name_template_errors


def check_span_options(
    catalogs: Sequence[str] | None, span_names: Mapping[str, str], quiet_spans: Sequence[str]
) -> None:
    """Raise `CatalogError` if an option names an undeclared span or has an invalid template."""
    if not span_names and not quiet_spans:
        return
    catalog = read(catalogs or APPLICATIONS.values())  # the node may start any of these libraries
    problems = []
    for option, names in {"span_names": span_names, "quiet_spans": quiet_spans}.items():
        for name in names:
            if name not in catalog.spans:
                fix = did_you_mean(name, list(catalog.spans), "add the catalog that declares it")
                problems.append(FileProblem(f"{option}: unknown span {name!r}", None, fix))
    for name, span in rename_spans(catalog, span_names).spans.items():
        if name in span_names:
            for error in name_template_errors(span):
                problem, _, fix = error.partition("; ")
                problems.append(FileProblem(f"span_names: {name}: {problem}", None, fix))
    if problems:
        raise CatalogError(problems)


def rename_spans(catalog: Catalog, span_names: Mapping[str, str]) -> Catalog:
    """Return a copy of the catalog in which `span_names` overrides each span's `span_name`."""
    documents = []
    for document in catalog.documents:
        spans = {
            name: replace(span, span_name=span_names.get(name, span.span_name))
            for name, span in document.spans.items()
        }
        documents.append(replace(document, spans=spans))
    return Catalog(documents)
