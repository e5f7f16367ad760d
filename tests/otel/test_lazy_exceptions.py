# SPDX-License-Identifier: Apache-2.0
"""A catalog's `expected` matches exception classes that a package exports lazily."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import ModuleType, SimpleNamespace

import pytest

from heliograph import Telemetry
from heliograph.catalog import Catalog, load_text
from heliograph.testing import capture
from tests.support.sdk_application import SdkApplication
from tests.support.standalone import import_standalone, set_providers

CATALOG = """
catalog: chat
version: 1.0.0
brief: A chat
spans:
  chat.session:
    brief: A connection
    expected:
      - sockets.ClosedError
      - sockets.legacy.BusyError
      - sockets.BrokenError
      - not_imported.RefusedError
"""

FailsSpan = Callable[[Exception], bool]
"""Raises an exception in the span, and returns whether the span failed."""


class ClosedError(Exception):
    pass


class GoingAwayError(ClosedError):
    pass


class BusyError(Exception):
    pass


@pytest.fixture(autouse=True)
def lazy_lookups(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Install the package `sockets`, and return the names that it is asked to load."""
    exports = {"ClosedError": ClosedError, "legacy": SimpleNamespace(BusyError=BusyError)}
    names: list[str] = []

    def load(name: str) -> object:
        if name.startswith("__"):
            raise AttributeError(name)
        names.append(name)
        if name not in exports:
            raise ImportError("an optional dependency is missing")
        return exports[name]

    package = ModuleType("sockets")
    vars(package)["__getattr__"] = load
    monkeypatch.setitem(sys.modules, "sockets", package)
    return names


@pytest.fixture(params=["core", "standalone"])
def fails_span(
    request: pytest.FixtureRequest,
    telemetry: Telemetry,
    application: SdkApplication,
    monkeypatch: pytest.MonkeyPatch,
) -> FailsSpan:
    def fails_core_span(error: Exception) -> bool:
        Catalog([load_text(CATALOG)]).govern(telemetry)
        with (
            capture(telemetry=telemetry) as events,
            pytest.raises(type(error)),
            telemetry.span("chat.session"),
        ):
            raise error
        return events.spans()[0].outcome == "exception"

    def fails_standalone_span(error: Exception) -> bool:
        module = import_standalone(CATALOG, "chat_telemetry")
        set_providers(application, monkeypatch)
        with pytest.raises(type(error)), module.SESSION():
            raise error
        return not application.spans.get_finished_spans()[0].status.is_ok

    return fails_core_span if request.param == "core" else fails_standalone_span


@pytest.mark.parametrize("error_class", [ClosedError, GoingAwayError, BusyError])
def test_lazily_exported_class_is_expected(
    error_class: type[Exception], fails_span: FailsSpan
) -> None:
    assert not fails_span(error_class())


def test_unrelated_exception_triggers_no_lazy_import(
    fails_span: FailsSpan, lazy_lookups: list[str]
) -> None:
    assert fails_span(OSError())
    assert lazy_lookups == []


@pytest.mark.parametrize(
    "name",
    [
        pytest.param("ClosedError", id="the package exports another class"),
        pytest.param("BrokenError", id="the lazy import fails"),
        pytest.param("RefusedError", id="the package is not imported"),
    ],
)
def test_class_that_only_shares_an_expected_name_fails_the_span(
    name: str, fails_span: FailsSpan
) -> None:
    assert fails_span(type(name, (Exception,), {})())
