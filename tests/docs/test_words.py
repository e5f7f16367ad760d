# SPDX-License-Identifier: Apache-2.0
"""The source and the manual use the field's established terms.

This catches only phrases that are never right. CONTRIBUTING.md has the style guide.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.processes import REPOSITORY

NONSTANDARD = (
    r"lest|mend(?:s|ed|ing)?|also if|time-outs?|our choice|what waits|is away|becomes of"
    r"|our kind|all is well"
)
NEVER = {
    "src": re.compile(rf"(?i)\b(?:{NONSTANDARD}|whoever|whom|nobody|somebody|everybody)\b"),
    # The manual may refer to people.
    "docs": re.compile(rf"(?i)\b(?:{NONSTANDARD})\b"),
}
# The released names of `fix`, in code and in the output of `heliograph catalog check --json`.
CODE = re.compile(r"\.mend\b|\bmend=|\bmend: |, mend\)|\"mend\"|`mend`")


def list_files() -> list[Path]:
    source = REPOSITORY / "src" / "heliograph"
    sources = [path for path in source.rglob("*") if path.suffix in {".py", ".js", ".html", ".css"}]
    pages = [path for path in (REPOSITORY / "docs").rglob("*.md") if "_build" not in path.parts]
    return [*sources, *pages]


@pytest.mark.medium
@pytest.mark.parametrize("part", NEVER)
def test_text_uses_established_terms(part: str) -> None:
    findings = [
        f"{path.relative_to(REPOSITORY)}:{number}: {match[0]}"
        for path in list_files()
        if path.is_relative_to(REPOSITORY / part)
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if (match := NEVER[part].search(CODE.sub("", line)))
    ]

    assert findings == []
