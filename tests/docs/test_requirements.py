# SPDX-License-Identifier: Apache-2.0
"""Every requirement on heliograph gives its source.

heliograph isn't on PyPI, so an installer could resolve the bare name to a stranger's package.
"""

from __future__ import annotations

import re

import pytest

from tests.support.processes import REPOSITORY

EXAMPLE_SUFFIXES = {"", ".env", ".js", ".md", ".py", ".service", ".sh", ".toml", ".txt"}
CODE_BLOCK = re.compile(r"(?ms)^```.*?^```$")
INSTALL_COMMAND = re.compile(
    r"\b(?:pip[3x]? (?:install|download|wheel|run)|(?:uv|poetry|pdm) add|uv tool install|uvx"
    r"|uv run(?= --with))\b[^`\n]*"
)
# The name, unless it is part of a path or of another name, or is followed by `@ URL`.
BARE_NAME = re.compile(r"""(?<![^\s"'])heliograph(?:\[[^\]]*\])?+(?![\w./-]| *@)""")
DEPENDENCY_TABLE = re.compile(r"(?m)dependencies *= *\[|^\[[\w.-]*dependenc[\w.-]*\]")
QUOTED_REQUIREMENT = re.compile(r"""["']heliograph(?:\[[^\]]*\])?(?: *[<>=~!;][^"']*)?["']""")
UV_SOURCE = re.compile(r"(?m)^\[tool\.uv\.sources\]\nheliograph *=")


def test_manual_and_examples_never_require_heliograph_without_a_source():
    pages = {*REPOSITORY.glob("*.md"), *(REPOSITORY / "docs").rglob("*.md")}
    pages -= set((REPOSITORY / "docs/_build").rglob("*.md"))
    examples = {
        path
        for path in (REPOSITORY / "examples").rglob("*")
        if path.suffix in EXAMPLE_SUFFIXES and path.is_file()
    }

    findings = [
        f"{path.relative_to(REPOSITORY)}: {requirement}"
        for path in sorted(pages | examples)
        for requirement in find_bare_requirements(path.read_text("utf-8", errors="replace"))
    ]

    assert findings == []


@pytest.mark.parametrize(
    "text",
    [
        "pip install heliograph",
        'Run `python -m pip install -U "heliograph[otel]"` first.',
        "pip install openai \\\n    'heliograph>=0.8'",
        "pip install --find-links dist heliograph",
        "uv add heliograph[cli,otel]",
        "uvx heliograph doctor",
        'dependencies = [\n  "httpx[http2]",\n  "heliograph[otel] >= 0.8",\n]',
        '[dependency-groups]\ndev = ["heliograph"]',
        '```\ndependencies = ["heliograph"]\n```\n```\n[tool.uv.sources]\nheliograph = {}\n```',
    ],
)
def test_requirement_without_a_source_is_found(text):
    assert len(find_bare_requirements(text)) == 1


@pytest.mark.parametrize(
    "text",
    [
        'pip install "/path/to/heliograph[otel]" openai',
        'pip install "heliograph[cli] @ git+https://HOST/OWNER/heliograph.git"',
        "pip install dist/heliograph-0.8.0-py3-none-any.whl",
        'pip install --no-index --find-links wheels "heliograph[mqtt]"',
        "Run `pip install pytest` next to heliograph and its extras.",
        'dependencies = ["heliograph[otel] @ git+https://HOST/OWNER/heliograph.git"]',
        'dependencies = ["heliograph"]\n[tool.uv.sources]\nheliograph = { path = "clone" }',
    ],
)
def test_requirement_with_a_source_is_accepted(text):
    assert find_bare_requirements(text) == []


def find_bare_requirements(text):
    """Return the install commands and dependencies that would look heliograph up in an index."""
    if "heliograph" not in text:
        return []
    requirements = [
        command
        for command in INSTALL_COMMAND.findall(text.replace("\\\n", " "))
        if BARE_NAME.search(command) and "--no-index" not in command
    ]
    for block in CODE_BLOCK.findall(text) or [text]:
        if DEPENDENCY_TABLE.search(block) and not UV_SOURCE.search(block):
            requirements += QUOTED_REQUIREMENT.findall(block)
    return requirements
