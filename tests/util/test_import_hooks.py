# SPDX-License-Identifier: Apache-2.0
"""An import hook sees each watched module once it has run, and leaves no trace on it."""

from __future__ import annotations

import sys
from importlib import import_module, reload
from importlib.machinery import SourceFileLoader
from importlib.util import find_spec

import pytest

from heliograph._util.import_hooks import ImportHook


@pytest.fixture
def notified(tmp_path, monkeypatch):
    """The `VALUE` of each module that the installed hook has reported."""
    (tmp_path / "watched.py").write_text("VALUE = 7")
    monkeypatch.syspath_prepend(tmp_path)
    values = []
    callbacks = dict.fromkeys(["watched", "absent"], lambda module: values.append(module.VALUE))
    hook = ImportHook(callbacks)
    hook.install()
    hook.install()
    yield values
    hook.uninstall()
    assert hook not in sys.meta_path
    sys.modules.pop("watched", None)


def test_module_is_reported_once_and_keeps_its_loader(notified):
    module = reload(import_module("watched"))

    assert notified == [7]
    assert type(module.__spec__.loader) is SourceFileLoader


def test_probe_reports_nothing(notified):
    assert find_spec("watched").loader.get_source("watched") == "VALUE = 7"
    assert find_spec("absent") is None
    assert notified == []


def test_two_hooks_can_watch_the_same_module(notified):
    second = ImportHook({"watched": lambda module: notified.append("second")})
    second.install()
    import_module("watched")
    second.uninstall()

    assert notified == [7, "second"]


def test_imported_modules_are_reported_on_request():
    modules = []
    ImportHook({"sys": modules.append, "absent": modules.append}).notify_imported()

    assert modules == [sys]
