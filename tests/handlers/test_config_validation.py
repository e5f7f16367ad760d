# SPDX-License-Identifier: Apache-2.0
"""A handler file's configurations are validated before anything is attached."""

from __future__ import annotations

import sys
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import Mock

import pytest

from heliograph import Telemetry
from heliograph._util.files.problems import FileProblems
from heliograph._util.files.shapes import check_file
from heliograph.catalog import ConfigError, attach_from_config
from heliograph.catalog._handlers_file import HANDLERS, plan_handlers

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
def custom_module(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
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
def test_invalid_option_is_reported_with_its_location(
    file: Path, telemetry: Telemetry, handler: str, config: str, fault: str
) -> None:
    file.write_text(FILE.format(handler=f"heliograph.handlers:{handler}", config=config))
    with pytest.raises(ConfigError) as caught:
        attach_from_config(file, telemetry=telemetry)
    (problem,) = caught.value.faults
    assert fault in problem.message
    assert (problem.file, problem.line) == (str(file), 6)
    assert telemetry.list_handlers() == []


@pytest.mark.medium
def test_catalog_errors_keep_their_location(file: Path, telemetry: Telemetry) -> None:
    broken = file.with_name("broken.yaml")
    broken.write_text("catalog: broken\n")
    config = f"{{path: x, catalog: {broken}}}"
    file.write_text(FILE.format(handler="heliograph.handlers:json_line", config=config))
    with pytest.raises(ConfigError) as caught:
        attach_from_config(file, telemetry=telemetry)
    assert {fault.file for fault in caught.value.faults} == {str(broken)}


def test_custom_handler_can_validate_its_config(
    file: Path, telemetry: Telemetry, custom_module: ModuleType
) -> None:
    file.write_text(FILE.format(handler="own_handlers:handler", config="bad"))
    with pytest.raises(ConfigError, match="RuntimeError"):
        attach_from_config(file, telemetry=telemetry)
    file.write_text(FILE.format(handler="own_handlers:handler", config="good"))
    with attach_from_config(file, telemetry=telemetry) as attached:
        assert attached.handler_ids == ("first",)


def test_temporary_problem_is_detected_early_and_logged_at_attach(
    file: Path, telemetry: Telemetry, custom_module: ModuleType, caplog: pytest.LogCaptureFixture
) -> None:
    file.write_text(FILE.format(handler="own_handlers:handler", config="away"))
    faults = FileProblems()
    section = check_file(file, HANDLERS, faults)
    assert section is not None
    planned = plan_handlers(section, file.parent, faults)
    assert faults == []
    assert [(each.message, each.line) for each in planned.lacking] == [
        ("the mail server is away", 6)
    ]
    planned.attach(telemetry)
    assert caplog.messages == ["handler 'first': the mail server is away"]


def test_mock_handler_receives_no_check_config_call(telemetry: Telemetry) -> None:
    handler = Mock()
    telemetry.attach("mock", "a.b", handler, 7)
    telemetry.execute("a.b", {"n": 1})
    assert [tuple(call.args) for call in handler.mock_calls] == [("a.b", {"n": 1}, {}, 7)]


@pytest.mark.medium
def test_missing_catalog_in_a_config_is_reported_at_the_handler(file: Path) -> None:
    config = "{path: x, catalog: absent.yaml}"
    file.write_text(FILE.format(handler="heliograph.handlers:json_line", config=config))

    with pytest.raises(ConfigError, match=r"handlers\.yaml:6:.*absent\.yaml.*working directory"):
        attach_from_config(file)
