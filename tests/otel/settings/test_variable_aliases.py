# SPDX-License-Identifier: Apache-2.0
"""The former names of environment variables: conflicts, and the name that messages use."""

from __future__ import annotations

import sys

import pytest

from heliograph._util.aliases import VARIABLE_ALIASES
from heliograph.otel import ConfigurationError
from heliograph.otel.settings.configuration import SIGNALS, Options, resolve_settings

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no disk buffer")
CONFLICTING_BUFFERS = {"HELIOGRAPH_DISK_BUFFER": "new", "HELIOGRAPH_KEEP": "old"}


@posix_only
def test_conflict_is_logged_once_and_the_export_continues_with_the_current_name(caplog):
    settings = resolve_settings(Options(), CONFLICTING_BUFFERS)

    assert settings.disk_buffer.directory.name == "new"
    assert set(settings.destinations) == set(SIGNALS)
    [message] = caplog.messages
    assert "HELIOGRAPH_KEEP is 'old'" in message
    assert message.endswith("HELIOGRAPH_DISK_BUFFER takes precedence")


@pytest.mark.parametrize(("name", "former_name"), VARIABLE_ALIASES.items())
def test_conflict_raises_in_strict_mode_and_names_both_variables(name, former_name):
    with pytest.raises(ConfigurationError, match=f"{former_name} .*{name}"):
        resolve_settings(Options(), {name: "false", former_name: "true"}, strict=True)


@posix_only
def test_conflict_is_ignored_if_an_argument_overrides_the_variable():
    settings = resolve_settings(Options(disk_buffer="argument"), CONFLICTING_BUFFERS, strict=True)

    assert settings.disk_buffer.directory.name == "argument"


@pytest.mark.parametrize(("value", "former_value"), [("run", "run"), ("", "run"), ("run", " ")])
def test_equal_or_empty_values_do_not_conflict(value, former_value):
    variables = {"HELIOGRAPH_MULTIPROCESS_DIR": value, "HELIOGRAPH_WORKERS": former_value}

    assert resolve_settings(Options(), variables, strict=True).multiprocess_dir == "run"


@pytest.mark.parametrize("name", ["HELIOGRAPH_AUTO_INSTRUMENT", "HELIOGRAPH_EVERYTHING"])
def test_warning_about_an_invalid_flag_names_the_variable_that_is_set(name, caplog):
    resolve_settings(Options(), {name: "1"})

    assert f"{name} is '1'" in caplog.text


@pytest.mark.parametrize("name", ["HELIOGRAPH_MULTIPROCESS_DIR", "HELIOGRAPH_WORKERS"])
def test_temporality_error_names_the_variable_that_is_set(name):
    with pytest.raises(ConfigurationError, match=f"{name} requires cumulative"):
        resolve_settings(Options(temporality="delta"), {name: "run"}, strict=True)
