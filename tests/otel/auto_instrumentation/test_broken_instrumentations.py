# SPDX-License-Identifier: Apache-2.0
"""An instrumentation that fails to load is reported, unless its library is absent."""

from __future__ import annotations

import sys
from importlib.metadata import PathDistribution
from typing import NamedTuple

import pytest

from heliograph.apps.doctor import _examination as examination
from heliograph.catalog._discovery.installed_catalogs import installed
from heliograph.otel._auto_instrumentation import instrumentations, missing_instrumentations
from tests.otel.auto_instrumentation.stub_packages import install_instrumentation
from tests.support.exporting import run_script

PACKAGE = "opentelemetry-instrumentation-till"


class Installation(NamedTuple):
    """The instrumentation's source, and what is known about its library."""

    source: str
    declared: tuple[str, ...] = ()
    is_known: bool = False
    has_library: bool = True


BROKEN = {
    "part of OpenTelemetry is missing": Installation("import opentelemetry.util.removed"),
    "name was removed": Installation("from till import removed"),
    "submodule was removed": Installation("import till.removed"),
    "dependency of a declared library": Installation("import drawer", declared=("till",)),
    "dependency of a known library": Installation("import drawer", is_known=True),
    "other error": Installation("raise TypeError('removed')"),
}
ABSENT = {
    "unknown library": Installation("import till", has_library=False),
    "in a namespace package": Installation("import google.till", has_library=False),
    "one of several libraries": Installation("import till", ("till", "pytest"), has_library=False),
    "declared library": Installation("import opentelemetry.removed", ("till",), has_library=False),
    "known library": Installation("raise TypeError", is_known=True, has_library=False),
}


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Install an instrumentation as the only one, and return its entry point."""

    def write(path, text):
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(text, "utf-8")

    def install(installation):
        requirements = "".join(
            f"Requires-Dist: {name}>=1; extra == 'instruments'\n" for name in installation.declared
        )
        info = tmp_path / f"{PACKAGE.replace('-', '_')}-1.0.dist-info"
        write(info / "METADATA", f"Name: {PACKAGE}\nVersion: 1.0\n{requirements}")
        write(info / "entry_points.txt", "[opentelemetry_instrumentor]\ntill = till_otel:It\n")
        write("till_otel.py", installation.source)
        if installation.has_library:
            write("till/__init__.py", "")
            write("till-1.0.dist-info/METADATA", "Name: till\nVersion: 1.0\n")
        if installation.is_known:
            monkeypatch.setattr(instrumentations, "_libraries_of", lambda _: ["till"])
        monkeypatch.syspath_prepend(tmp_path)
        (entry,) = PathDistribution(info).entry_points
        monkeypatch.setattr(instrumentations, "entry_points", lambda group: [entry])
        monkeypatch.setattr(missing_instrumentations, "distributions", list)  # it is slow
        return entry

    yield install
    sys.modules.pop("till", None)


@pytest.mark.parametrize("name", BROKEN)
def test_broken_instrumentation_is_logged_and_fails_the_doctor(install, caplog, name):
    entry = install(BROKEN[name])

    instrumentations._enable(entry, [], transport_spans=False)
    (finding,) = examination._check_libraries()

    (record,) = caplog.records
    assert record.levelname == "WARNING"
    assert "till is not instrumented" in record.getMessage()
    assert (finding.subject, finding.status) == ("till", "failed")
    for text in (record.getMessage(), f"{finding.text} {finding.fix}"):
        assert PACKAGE in text
        assert "removed" in text or "drawer" in text


@pytest.mark.parametrize("name", ABSENT)
def test_instrumentation_of_an_absent_library_is_not_reported(install, caplog, name):
    entry = install(ABSENT[name])

    instrumentations._enable(entry, [], transport_spans=False)

    assert list(examination._check_libraries()) == []
    assert caplog.records == []


@pytest.mark.parametrize("disabled", ["till", "*"])
def test_doctor_skips_a_disabled_instrumentation(install, monkeypatch, disabled):
    install(BROKEN["other error"])
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", disabled)

    assert list(examination._check_libraries()) == []


@pytest.mark.thorough
def test_distributions_without_metadata_are_skipped(tmp_path, monkeypatch):
    for name in ("old", "opentelemetry_instrumentation_celery", "paho_mqtt"):
        (tmp_path / f"{name}-1.0.dist-info").mkdir()
    leftover = tmp_path / "old-1.0.dist-info"
    (leftover / "top_level.txt").write_text("celery\n", "utf-8")
    (leftover / "entry_points.txt").write_text(
        "[opentelemetry_instrumentor]\nold = old:It\n[heliograph.catalogs]\nold = old:old.yaml\n",
        "utf-8",
    )
    before = list(examination.examine())
    monkeypatch.syspath_prepend(tmp_path)

    assert list(examination.examine()) == before
    assert "an unknown distribution" in installed()["old"].origin


CONFIGURE = "from heliograph import otel; otel.configure('none', auto_instrument=True)\n"
HANDLER = "def handler(event, context): pass\n"
WRAP_HANDLER = "import wrapt; wrapt.wrap_function_wrapper('__main__', 'handler', print)"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("script", "statement", "fails", "names_the_order"),
    [
        pytest.param(CONFIGURE + HANDLER, WRAP_HANDLER, True, True, id="above the handler"),
        pytest.param(HANDLER + CONFIGURE, WRAP_HANDLER, False, False, id="below the handler"),
        pytest.param(HANDLER + CONFIGURE, "raise ValueError", True, False, id="another error"),
    ],
)
def test_lambda_warning_names_the_order_if_the_handler_is_missing(
    tmp_path, script, statement, fails, names_the_order
):
    install_instrumentation(tmp_path, "aws_lambda", "aws-lambda", statement=statement)

    logged = run_script(script, cwd=tmp_path).stderr

    assert ("aws-lambda" in logged) == fails, logged
    assert ("below the handler" in logged) == names_the_order, logged
