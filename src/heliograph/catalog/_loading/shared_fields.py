# SPDX-License-Identifier: Apache-2.0
"""Importing fields from other catalogs with `fields: {from: common.yaml}`."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from heliograph._util.files.problems import FileProblem
from heliograph._util.files.scalar_shapes import ValidatedValue
from heliograph.catalog._discovery.installed_catalogs import (
    Installed,
    is_path,
    resolve_zip_path,
)
from heliograph.catalog._discovery.registry import locate
from heliograph.catalog._loading.entry_rules import AMBIGUOUS_FIELD_HINT, LoaderState
from heliograph.catalog._model import Document, FieldSpec
from heliograph.catalog.errors import CatalogError
lazy from heliograph.catalog._discovery.registry import Source

_FROM: Final = "from"


def import_fields(
    state: LoaderState, beside: str, load: Callable[[Source], Document]
) -> dict[str, FieldSpec]:
    """Return the imported fields. Paths are relative to the directory of the file `beside`."""
    own_fields = state.top.entry("fields").members
    reference = own_fields.get(_FROM)
    if reference is None:
        return {}
    state.incomplete = reference.value is None  # `from` is invalid, which was already reported
    imported: dict[str, FieldSpec] = {}
    for validated in _parse_source_names(reference):
        try:
            document = load(_find_source(validated.value, beside))
        except CatalogError as failure:
            state.incomplete = True
            for problem in failure.faults:
                if problem.where is None:  # report it at the `from` entry
                    state.problems.add(problem.message, validated.where, problem.fix)
                elif problem not in state.problems:
                    state.problems.append(problem)
            continue
        state.imports.append(document)
        for name, field in document.fields.items():
            other = imported.setdefault(name, field)
            # Equal fields are not ambiguous. A standalone module has copies of those it imports.
            if other != field and name not in own_fields:
                state.ambiguous[name] = f"{document.name} and {other.catalog} both declare {name!r}"
                if field.context or other.context:  # every event implicitly uses a context field
                    message = state.ambiguous[name]
                    problem = FileProblem(message, validated.where, AMBIGUOUS_FIELD_HINT)
                    _redact_ambiguous_field(state, other, field, problem)
    return {name: field for name, field in imported.items() if name not in state.ambiguous}


def _redact_ambiguous_field(
    state: LoaderState, first: FieldSpec, second: FieldSpec, problem: FileProblem
) -> None:
    """Declare a sensitive placeholder for a bound field whose name two imports declare."""
    if first.context and second.context and first.key != second.key:
        # One placeholder can't protect two keys.
        state.problems.add(problem.message, problem.where, problem.fix)
    else:
        state.missing_fields.setdefault(first.name, problem)
    bound = first if first.context else second
    state.fields[first.name] = replace(bound, sensitive=True, context="local", attribute=None)


def _parse_source_names(reference: ValidatedValue) -> tuple[ValidatedValue, ...]:
    """Return the catalog names and paths in `from`, or nothing if it declares a field `from`."""
    if isinstance(reference.value, tuple):
        return reference.value
    return (reference,) if isinstance(reference.value, str) else ()


def _find_source(reference: str, importing_file: str) -> Source:
    if is_path(reference):
        # Normalize `..` so that an error in a file that several catalogs import is deduplicated.
        path = Path(importing_file).parent / reference
        file = resolve_zip_path(Path(os.path.normpath(path)))
        if file.is_file():
            return file
        if path.is_file():  # `..` follows a symbolic link
            return path.resolve()
        raise CatalogError([FileProblem(f"file not found: {file}", None, "correct the path")])
    source = locate(reference, Path(importing_file).parent)
    if not isinstance(source, Installed):
        return source
    if source.path is None or source.fault is not None:
        raise CatalogError([source.fault] if source.fault is not None else [])
    return source.path
