# SPDX-License-Identifier: Apache-2.0
"""Writing generated files, detecting drift, and the generated files in this repository."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import yaml

from heliograph._tools.generators import (
    alerts,
    drift,
    grafana,
    markdown,
    python,
    to_yaml,
    weaver,
    write,
)
from heliograph.catalog._loading.loader import load_text
from heliograph.catalog._model import Document
from tests.support.processes import REPOSITORY


def test_write_creates_directories_and_returns_changed_files(tmp_path: Path) -> None:
    old, new = tmp_path / "old.txt", tmp_path / "a" / "b" / "new.txt"
    old.write_text("same\n")

    changed = write({old: "same\n", new: "ä\n"})

    assert changed == [new]
    assert new.read_bytes() == "ä\n".encode()


def test_up_to_date_file_is_not_touched(tmp_path: Path) -> None:
    path = tmp_path / "file"
    write({path: "text\n"})
    os.utime(path, (0, 0))

    assert write({path: "text\n"}) == []
    assert path.stat().st_mtime == 0


def test_up_to_date_files_have_no_drift(tmp_path: Path) -> None:
    files = {tmp_path / "file": "text\n"}
    write(files)

    assert drift(files) == []


def test_crlf_line_endings_are_not_drift(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"one\r\ntwo\r\n")

    assert drift({path: "one\ntwo\n"}) == []
    assert write({path: "one\ntwo\n"}) == []


def test_missing_file_is_drift(tmp_path: Path) -> None:
    (found,) = drift({tmp_path / "file": "text\n"})

    assert found.missing
    assert str(found) == f"{tmp_path / 'file'} is missing"


def test_drift_includes_a_diff(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("one\ntwo\n")

    (found,) = drift({path: "one\nthree\n"})

    assert not found.missing
    assert found.path == path
    assert found.diff.splitlines()[-2:] == ["-two", "+three"]
    assert str(found).startswith(f"{path} is out of date\n--- ")


def test_long_diff_is_truncated(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("")

    (found,) = drift({path: "line\n" * 100}, lines=5)

    assert len(found.diff.splitlines()) == 6
    assert found.diff.endswith("... 98 more lines")


def test_undecodable_file_is_drift(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"\xff\xfe")

    (found,) = drift({path: "text\n"})

    assert not found.missing


def test_unreadable_path_raises(tmp_path: Path) -> None:
    with pytest.raises(IsADirectoryError):
        drift({tmp_path: "text\n"})


def test_to_yaml_keeps_key_order_and_round_trips() -> None:
    data = {"b": [1, 2], "a": "two\nlines", "c": [{"d": "{}"}], "e": "no"}

    text = to_yaml(data, "One comment.", "Another.")

    assert text.startswith("# One comment.\n# Another.\nb: [1, 2]\na: |-\n  two\n  lines\n")
    assert yaml.safe_load(text) == data


@pytest.mark.thorough
def test_outputs_are_deterministic(any_catalog: Document) -> None:
    def render_all() -> list[object]:
        modules = (python, markdown, weaver, grafana, alerts)
        return [module.render(any_catalog) for module in modules]

    assert render_all() == render_all()


@pytest.mark.thorough
def test_committed_outputs_are_up_to_date(bundled_catalog: Document) -> None:
    name = bundled_catalog.name
    package = REPOSITORY / "src" / "heliograph"
    modules = {"heliograph": "events.py", "gateway": "apps/gateway/_events.py"}
    module = package / modules.get(name, f"{name}/events.py")
    shown = REPOSITORY / "examples" / "observability"

    files = {
        module: python.render(bundled_catalog, licence="Apache-2.0"),
        REPOSITORY / "docs" / "reference" / "events" / f"{name}.md": markdown.render(
            bundled_catalog
        ),
        shown / "grafana" / f"{name}.json": grafana.render(bundled_catalog),
        shown / "alerts" / f"{name}.yaml": alerts.render(bundled_catalog),
    }
    files |= {
        shown / "weaver" / name / k: text for k, text in weaver.render(bundled_catalog).items()
    }

    assert [str(found) for found in drift(files)] == []


def test_catalog_without_events_documents_its_fields() -> None:
    """The fields exist for other catalogs to import, so no event lists them."""
    fields = """{order: {type: string, brief: Number of the order, examples: [A-17]},
                 weight: {type: float, unit: kg, brief: Weight of the parcel},
                 buyer: {type: string, brief: Name, sensitivity: sensitive}}"""
    document = load_text(f"catalog: common\nversion: 1.0.0\nbrief: Shared\nfields: {fields}")

    page = markdown.render(document)
    registry = yaml.safe_load(weaver.render(document)["attributes.yaml"])

    assert "# Fields of `common`" in page
    assert "`weight` | float, `kg` | Weight of the parcel. Attribute: `common.weight` |" in page
    assert "`buyer` | string, **sensitive** | Name. Not exported as an attribute |" in page
    assert [each["key"] for each in registry["attributes"]] == ["common.order", "common.weight"]
