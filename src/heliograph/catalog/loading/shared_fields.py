# SPDX-License-Identifier: Apache-2.0
"""Fields that a catalog takes from others: `fields: {from: common.yaml}`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

from heliograph._util.files.problems import FileProblem
from heliograph.catalog.errors import CatalogError
from heliograph.catalog.installed_catalogs import installed, is_path, reach, unknown
from heliograph.catalog.loading.entry_rules import CHOOSE

if TYPE_CHECKING:
    from collections.abc import Callable
    from zipfile import Path as ZipPath

    from heliograph._util.files.scalar_shapes import Cell
    from heliograph.catalog.loading.entry_rules import DocumentReading
    from heliograph.catalog.model import Document, FieldSpec

_FROM: Final = "from"


def take_fields(
    reading: DocumentReading, beside: str, load: Callable[[Path | ZipPath], Document]
) -> dict[str, FieldSpec]:
    """Return the fields of the other catalogs. Paths count from the folder of `beside`."""
    own = reading.top.entry("fields").cells
    given = own.get(_FROM)
    if given is None:
        return {}
    reading.incomplete = given.value is None  # it is faulty, which was reported
    taken: dict[str, FieldSpec] = {}
    for cell in _names(given):
        try:
            document = load(_find(cell.value, beside))
        except CatalogError as failure:
            reading.incomplete = True
            for problem in failure.faults:
                if problem.where is None:  # it lies in what this line names
                    reading.problems.add(problem.message, cell.where, problem.fix)
                elif problem not in reading.problems:
                    reading.problems.append(problem)
            continue
        for name, field in document.fields.items():
            other = taken.setdefault(name, field)
            if other.where != field.where and name not in own:
                reading.ambiguous[name] = f"{document.name} and {other.catalog} both have {name!r}"
                if field.context or other.context:  # all events have it, without naming it
                    reading.problems.add(reading.ambiguous[name], cell.where, CHOOSE)
    return {name: field for name, field in taken.items() if name not in reading.ambiguous}


def _names(given: Cell) -> tuple[Cell, ...]:
    """Return the names and files of catalogs; none if it is a field that is called `from`."""
    if isinstance(given.value, tuple):
        return given.value
    return (given,) if isinstance(given.value, str) else ()


def _find(given: str, beside: str) -> Path | ZipPath:
    if is_path(given):
        # Without `..`, so that a fault is one, however many catalogs take fields from the file.
        file = reach(Path(os.path.normpath(Path(beside).parent / given)))
        if not file.is_file():
            problem = FileProblem(f"there is no file {file}", None, "correct the path")
            raise CatalogError([problem])
        return file
    known = installed()
    found = known.get(given)
    if found is None:
        raise CatalogError([unknown(given, known)])
    if found.path is None or found.fault is not None:
        raise CatalogError([found.fault] if found.fault is not None else [])
    return found.path
