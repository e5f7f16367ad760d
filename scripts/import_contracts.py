# SPDX-License-Identifier: Apache-2.0
"""A contract type for import-linter, which keeps test modules independent of each other.

The built-in contracts can't match part of a module's name, such as `test_*`. This one searches the
text, so it also finds imports in the scripts that tests run in child processes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from importlinter import Contract, ContractCheck, fields, output

if TYPE_CHECKING:
    from grimp import ImportGraph

_IMPORT_FROM_TESTS = re.compile(
    r"\bfrom tests\b[\w.]* import (?:\([^)]*\)|[\w, ]+)|\bimport tests\.[\w.]+"
)
_TEST_MODULE = re.compile(r"\b(?:test_\w+|conftest)\b")


def find_test_imports(source: str) -> Iterator[int]:
    """Yield the line number of each import of a `test_*` module or a `conftest`."""
    for statement in _IMPORT_FROM_TESTS.finditer(source):
        if _TEST_MODULE.search(statement[0]):
            yield source.count("\n", 0, statement.start()) + 1


class NoTestImports(Contract):
    """No file in `directories` may import a `test_*` module or a `conftest`."""

    directories = fields.ListField(subfield=fields.StringField())

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:  # noqa: ARG002 - inherited
        locations = [
            f"{path}:{line_number}"
            for directory in self.directories
            for path in sorted(Path(directory).rglob("*.py"))
            for line_number in find_test_imports(path.read_text("utf-8"))
        ]
        return ContractCheck(kept=not locations, metadata={"locations": locations})

    def render_broken_contract(self, check: ContractCheck) -> None:
        for location in check.metadata["locations"]:
            output.print_error(f"{location} imports from a test module", bold=False)
        output.print_error("Move what it needs to a support module; see tests/README.md.")
