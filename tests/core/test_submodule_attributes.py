# SPDX-License-Identifier: Apache-2.0
"""After `import heliograph`, its public submodules are available as attributes."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

import heliograph
from tests.support.processes import run_process


def run_after_import(code: str, *, without: str = "nothing") -> str:
    """Run `code` in a new interpreter that lacks a package, and return what it prints."""
    program = f"import sys\nsys.modules[{without!r}] = None\nimport heliograph\n{code}"
    completed = run_process(sys.executable, "-c", program)
    assert completed.returncode == 0, completed.stderr
    return completed.stdout.strip()


def test_advice_for_an_async_handler_works_as_written() -> None:
    async def notify(*_: object) -> None: ...

    with pytest.raises(TypeError) as raised:
        heliograph.attach("notify", "a.b", notify)
    function = str(raised.value).split()[-1]

    assert run_after_import(f"print({function}('a.b').events)") == "('a.b',)"


@pytest.mark.thorough
@pytest.mark.parametrize(
    "name", ["catalog", "handlers", "metrics", "modboss", "otel", "partisan", "process", "testing"]
)
def test_submodule_is_imported_on_first_use(name: str) -> None:
    assert run_after_import(f"print(heliograph.{name}.__name__)") == f"heliograph.{name}"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("name", "package", "extra"),
    [("otel", "opentelemetry", "otel"), ("partisan", "anyio", "cluster")],
)
def test_submodule_without_its_extra_is_absent_and_names_the_extra(
    name: str, package: str, extra: str
) -> None:
    code = f"""
assert not hasattr(heliograph, {name!r})
try:
    heliograph.{name}
except AttributeError as error:
    print(error)
"""

    assert f"heliograph[{extra}]" in run_after_import(code, without=package)


@pytest.mark.thorough
def test_introspection_imports_no_submodule() -> None:
    code = """
import inspect
before = set(sys.modules)
inspect.getmembers(heliograph)
from heliograph import *
print(set(sys.modules) - before)
"""

    assert run_after_import(code) == "set()"


@pytest.mark.parametrize("name", ["steam", "__main__", "stream.events", ""])
def test_other_name_raises_the_usual_error(name: str) -> None:
    with pytest.raises(AttributeError) as raised:
        heliograph.__getattr__(name)

    assert str(raised.value) == f"module 'heliograph' has no attribute {name!r}"


def test_failed_import_is_the_cause_of_the_attribute_error(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "broken.py").write_text("import absent_dependency")
    monkeypatch.setattr(heliograph, "__path__", [*heliograph.__path__, str(tmp_path)])

    with pytest.raises(AttributeError, match="absent_dependency") as raised:
        heliograph.broken  # noqa: B018

    assert isinstance(raised.value.__cause__, ImportError)


def test_submodule_is_returned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(heliograph, "values")

    assert heliograph.values is sys.modules["heliograph.values"]
