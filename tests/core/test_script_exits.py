# SPDX-License-Identifier: Apache-2.0
"""The exceptions with which Streamlit and marimo end a script's run don't fail a span."""

from __future__ import annotations

import sys
from types import ModuleType

import pytest
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import InMemoryLogRecordExporter, SimpleLogRecordProcessor

import heliograph
from heliograph import otel
from heliograph._core import declared_catalogs
from heliograph.catalog import Catalog, load_text
from heliograph.testing import capture
from tests.support.standalone import import_standalone

PAGE = """
catalog: page
version: 1.0.0
brief: A page
spans:
  page.render: {brief: The page is rendered}
"""


class RerunException(BaseException):
    """Streamlit's, whose message holds the query string."""


class StopException(BaseException):
    """Streamlit's."""


class MarimoStopError(BaseException):
    """marimo's."""


@pytest.fixture
def script_hosts(monkeypatch):
    """Pretend that both packages are imported, with the exceptions where they export them."""
    runner = ModuleType("streamlit.runtime.scriptrunner")
    vars(runner).update(RerunException=RerunException, StopException=StopException)
    runtime = ModuleType("streamlit.runtime")
    vars(runtime).update(scriptrunner=runner)
    streamlit = ModuleType("streamlit")
    vars(streamlit).update(runtime=runtime)
    marimo = ModuleType("marimo")
    vars(marimo).update(MarimoStopError=MarimoStopError)
    for module in runner, runtime, streamlit, marimo:
        monkeypatch.setitem(sys.modules, module.__name__, module)


@pytest.fixture(params=["core", "standalone"])
def render(request):
    is_core = request.param == "core"
    yield heliograph.Span("page.render") if is_core else import_standalone(PAGE).RENDER
    declared_catalogs.declared.clear()


@pytest.mark.usefixtures("script_hosts")
@pytest.mark.parametrize("exit_class", [RerunException, StopException, MarimoStopError])
def test_script_exit_stops_the_span_without_its_text(render, exit_class):
    with capture("page.**") as events, pytest.raises(exit_class), render():
        raise exit_class("token=hunter2")

    assert events.names == ["page.render.start", "page.render.stop"]
    assert "hunter2" not in repr([event.metadata for event in events])


@pytest.mark.usefixtures("script_hosts")
@pytest.mark.parametrize("name", ["Timeout", "StopException", "MarimoStopError"])
def test_another_packages_base_exception_fails_the_span(render, name):
    error_class = type(name, (BaseException,), {})
    with capture("page.**") as events, pytest.raises(error_class), render():
        raise error_class

    assert events.names == ["page.render.start", "page.render.exception"]


@pytest.mark.security
@pytest.mark.usefixtures("script_hosts")
@pytest.mark.parametrize("is_grouped", [False, True])
def test_failure_during_a_rerun_does_not_export_the_users_input(is_grouped):
    logs = InMemoryLogRecordExporter()
    provider = LoggerProvider(shutdown_on_exit=False)
    provider.add_log_record_processor(SimpleLogRecordProcessor(logs))
    rerun = RerunException('RerunData(widget_states=widgets {\n  string_value: "hunter2"\n})')
    error = BaseExceptionGroup("control", [rerun]) if is_grouped else OSError("control")
    error.__context__ = None if is_grouped else rerun

    with (
        otel.instrument(Catalog([load_text(PAGE)]), logger_provider=provider, signals=["logs"]),
        pytest.raises(type(error)),
        heliograph.span("page.render"),
    ):
        raise error

    (exported,) = logs.get_finished_logs()
    assert "RerunException" in exported.to_json()
    assert "control" in exported.to_json()
    assert "hunter2" not in exported.to_json()
