# SPDX-License-Identifier: Apache-2.0
"""Sensitive values are masked in the texts that quote them."""

import logging
import sys
from types import ModuleType

import pytest

from heliograph._secret_patterns.text import mask_printed_keys
from heliograph.catalog._redaction import sensitive_values
from heliograph.catalog._redaction.text_masking import mask_truncated


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("card DE8937… (40 characters)", "card ***… (40 characters)"),
        ("card FR1420… (40 characters)", "card FR1420… (40 characters)"),
    ],
)
def test_start_of_a_sensitive_value_is_masked_where_a_string_was_cut(text, expected):
    assert mask_truncated(text, ["DE89370400440532013000"]) == expected


def test_value_that_is_already_masked_keeps_its_quotes():
    text = "{'iban': '***'}"

    assert mask_printed_keys(text, frozenset({"iban"}), "text") == text


def test_record_has_nothing_to_mask_without_sensitive_values(monkeypatch):
    monkeypatch.setattr(sensitive_values, "_remembered", {})
    record = logging.makeLogRecord({"msg": "failed: %s", "args": (ValueError("DE8937"),)})

    assert sensitive_values.sensitive_texts_in(record) == ()


def test_record_is_searched_for_exceptions_once_streamlit_is_imported(monkeypatch):
    class RerunException(BaseException):
        """Streamlit's, whose message holds the user's input."""

    runner = ModuleType("streamlit.runtime.scriptrunner")
    vars(runner).update(RerunException=RerunException, StopException=RerunException)
    monkeypatch.setitem(sys.modules, "streamlit", ModuleType("streamlit"))
    monkeypatch.setitem(sys.modules, runner.__name__, runner)
    error = OSError("failed")
    error.__context__ = RerunException("the user typed hunter2")
    record = logging.makeLogRecord({"msg": "failed: %s", "args": (error,)})

    assert "the user typed hunter2" in sensitive_values.sensitive_texts_in(record)
