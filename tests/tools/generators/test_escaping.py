# SPDX-License-Identifier: Apache-2.0
"""Text from a catalog is escaped in every generated file."""

import ast
import json
import math
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from markdown_it import MarkdownIt

from heliograph._tools.generators import alerts, grafana, markdown, python, weaver
from heliograph._tools.generators.python_layout import literal
from heliograph.catalog import Document, load_text
from tests.support.processes import run_process

# As YAML writes them: control characters, quotation marks of both languages, markup, templates.
NASTY = r"\0\a\e[31mred\x7f\x9b0m \"\"\" ''' ` `` \\N \\ <script>alert(1)</script> {{ $job }} #"
CATALOG = f"""
catalog: shop
version: 1.0.0
brief: "{NASTY}"
fields:
  from: {{type: string, brief: "{NASTY}", note: "{NASTY}", values: ["{NASTY}", '\"\"\"', "1e3"]}}
  class: {{type: string, brief: "{NASTY}", examples: ["{NASTY}", "1e3", 'C:\\new']}}
  list: {{type: "string[]", brief: A list, examples: [["it's", '3/4"']]}}
  size: {{type: float, brief: "{NASTY}", unit: "{{`}}", examples: [.inf]}}
events:
  shop.moved:
    {{brief: "{NASTY}", note: "{NASTY}", measurements: [size], metadata: [from, class, list]}}
spans:
  shop.move: {{brief: "{NASTY}", note: "{NASTY}", span_name: "{NASTY}", metadata: ["class?"]}}
metrics:
  shop.moves:
    brief: "{NASTY}"
    note: "{NASTY}"
    instrument: counter
    event: shop.moved
    unit: "{{`}}"
    alert: {{above: 1, summary: "{NASTY}"}}
"""
CONTROLS = set(map(chr, (*range(9), *range(14, 32), 127)))


@pytest.fixture(scope="module")
def document() -> Document:
    return load_text(CATALOG, "shop.yaml")


@pytest.mark.medium
def test_generated_module_is_valid_python(document: Document, tmp_path: Path) -> None:
    source = python.render(document)

    assert not CONTROLS & set(source)
    module: dict[str, object] = {}
    exec(compile(source, "events.py", "exec"), module)
    assert {"MOVED", "MOVE", "MovedMetadata"} <= module.keys()
    (tmp_path / "events.py").write_text(source)
    tidy = [sys.executable, "-m", "ruff", "check", "--isolated", "--select", "F", "."]
    checked = run_process(*tidy, cwd=tmp_path)
    assert checked.returncode == 0, checked.stdout


def test_markdown_escapes_catalog_text(document: Document) -> None:
    page = markdown.render(document)

    assert not CONTROLS & set(page)
    html = MarkdownIt("commonmark").enable("table").render(page)
    assert "<script>" not in html
    assert html.count("&lt;script&gt;") > 10


@pytest.mark.medium
def test_dashboard_rules_and_registry_preserve_catalog_text(
    document: Document,
) -> None:
    dashboard = json.loads(grafana.render(document))
    *_, rule = yaml.safe_load(alerts.render(document))["groups"][0]["rules"]
    files = {name: yaml.safe_load(text) for name, text in weaver.render(document).items()}

    panel = dashboard["panels"][-1]["panels"][0]
    text = panel["title"] + panel["description"]  # a long brief is in the description
    assert "$job" not in text
    assert "$\u200bjob" in text
    assert '{{ "{{" }} $job' in rule["annotations"]["summary"]  # Prometheus prints {{ $job
    assert files["manifest.yaml"]["description"] == document.brief
    # Readers of YAML 1.2 take 1e3 for a number unless it is quoted.
    assert "'1e3'" in weaver.render(document)["attributes.yaml"]


@pytest.mark.security
@pytest.mark.parametrize(
    ("value", "code"),
    [
        ("plain", '"plain"'),
        ('3/4"', "'3/4\"'"),
        ("it's", '"it\'s"'),
        ("\x1b", '"\\x1b"'),
        (("a", 1, True), '["a", 1, True]'),
        (math.inf, 'float("inf")'),
        (0.5, "0.5"),
    ],
)
def test_value_is_rendered_as_a_python_literal(value: object, code: str) -> None:
    assert literal(value) == code


@pytest.mark.thorough
def test_examples_can_be_copied(tmp_path: Path) -> None:
    file = tmp_path / 'it"s.yaml'
    file.write_text(CATALOG)

    for event in ("shop.moved", "shop.move"):
        shown = subprocess.run(
            [sys.executable, "-m", "heliograph", "catalog", "show", event, str(file), "--json"],
            capture_output=True,
            text=True,
            check=True,
        )
        examples = json.loads(shown.stdout)["examples"]
        code = ast.parse(f"{examples['execute']}\n{examples['attach']}")
        texts = {node.value for node in ast.walk(code) if isinstance(node, ast.Constant)}
        assert texts >= ({'3/4"', "it's"} if event == "shop.moved" else {str(file)})


def test_markdown_shows_an_empty_allowed_value_as_quotes() -> None:
    document = load_text(
        "catalog: shop\nversion: 1.0.0\nbrief: B\n"
        "fields: {size: {type: string, brief: Size, values: ['', large]}}"
    )

    assert 'One of `""`, `large`' in markdown.render(document)
