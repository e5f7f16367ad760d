# SPDX-License-Identifier: Apache-2.0
"""Handlers of a file are checked with their configuration, before anything is attached."""

from __future__ import annotations

import sys
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import Mock

import pytest

from heliograph import Telemetry
from heliograph._util.files.shapes import check_file
from heliograph.catalog import ConfigError, attach_from_config
from heliograph.catalog.errors import Faults
from heliograph.catalog.handlers_file import HANDLERS, plan_handlers

FILE = """\
catalogs: [shop.yaml]
handlers:
- id: first
  events: shop.order.placed
  handler: "{handler}"
  config: {config}
"""


@pytest.fixture
def file(shop_catalog: Path) -> Path:
    return shop_catalog.with_name("handlers.yaml")


@pytest.fixture
def own(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """An application's module with a handler that checks its configuration."""

    def handler(event: str, measurements: Any, metadata: Any, config: Any) -> None:
        raise AssertionError

    def check(config: Any) -> None:
        if config == "bad":
            raise RuntimeError
        if config == "away":
            raise ConnectionRefusedError("the mail server is away")

    module = ModuleType("own_handlers")
    module.handler = handler
    handler.check_config = check
    monkeypatch.setitem(sys.modules, "own_handlers", module)
    return module


@pytest.mark.parametrize(
    ("handler", "config", "fault"),
    [
        ("json_line", "{pfad: x}", "unknown option 'pfad'; the options are path, max_line"),
        ("json_line", "{path: x, catalog: nothing}", "nothing"),
        ("json_line", "{}", "the option 'path' is missing"),
        ("log_line", "{level: loud}", "unknown level 'loud'"),
        ("console_line", "{output: stduot}", "text file, got 'stduot'"),
    ],
)
def test_an_option_that_cannot_work_is_a_fault_with_its_place(
    file: Path, telemetry: Telemetry, handler: str, config: str, fault: str
) -> None:
    file.write_text(FILE.format(handler=f"heliograph.handlers:{handler}", config=config))
    with pytest.raises(ConfigError) as refused:
        attach_from_config(file, telemetry=telemetry)
    (found,) = refused.value.faults
    assert fault in found.message
    assert (found.file, found.line) == (str(file), 6)
    assert telemetry.list_handlers() == []


def test_the_faults_of_a_named_catalog_keep_their_places(file: Path, telemetry: Telemetry) -> None:
    broken = file.with_name("broken.yaml")
    broken.write_text("catalog: broken\n")
    config = f"{{path: x, catalog: {broken}}}"
    file.write_text(FILE.format(handler="heliograph.handlers:json_line", config=config))
    with pytest.raises(ConfigError) as refused:
        attach_from_config(file, telemetry=telemetry)
    assert {fault.file for fault in refused.value.faults} == {str(broken)}


def test_a_handler_of_the_application_may_check_too(
    file: Path, telemetry: Telemetry, own: ModuleType
) -> None:
    file.write_text(FILE.format(handler="own_handlers:handler", config="bad"))
    with pytest.raises(ConfigError, match="RuntimeError"):
        attach_from_config(file, telemetry=telemetry)
    file.write_text(FILE.format(handler="own_handlers:handler", config="good"))
    with attach_from_config(file, telemetry=telemetry) as attached:
        assert attached.handler_ids == ("first",)


def test_temporary_problem_is_detected_early_and_logged_at_attach(
    file: Path, telemetry: Telemetry, own: ModuleType, caplog: pytest.LogCaptureFixture
) -> None:
    file.write_text(FILE.format(handler="own_handlers:handler", config="away"))
    faults = Faults()
    section = check_file(file, HANDLERS, faults)
    assert section is not None
    planned = plan_handlers(section, file.parent, faults)
    assert faults == []
    assert [(each.message, each.line) for each in planned.lacking] == [
        ("the mail server is away", 6)
    ]
    planned.attach(telemetry)
    assert caplog.messages == ["handler 'first': the mail server is away"]


def test_a_mock_is_called_with_events_alone(telemetry: Telemetry) -> None:
    handler = Mock()
    telemetry.attach("mock", "a.b", handler, 7)
    telemetry.execute("a.b", {"n": 1})
    assert [tuple(call.args) for call in handler.mock_calls] == [("a.b", {"n": 1}, {}, 7)]


def test_missing_catalog_in_a_config_is_reported_at_the_handler(file: Path) -> None:
    config = "{path: x, catalog: absent.yaml}"
    file.write_text(FILE.format(handler="heliograph.handlers:json_line", config=config))

    with pytest.raises(ConfigError, match=r"handlers\.yaml:6:.*absent\.yaml.*working directory"):
        attach_from_config(file)
