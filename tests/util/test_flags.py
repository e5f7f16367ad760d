# SPDX-License-Identifier: Apache-2.0
"""Flags that are given as strings."""

from __future__ import annotations

import pytest

from heliograph._util.flags import parse_flag


@pytest.mark.parametrize("text", ["true", "True", "1", "yes", "ON", " true\n"])
def test_affirmative_spelling_is_true(text: str) -> None:
    assert parse_flag(text) is True


@pytest.mark.parametrize("text", ["false", "FALSE", "0", "no", "Off", "", " "])
def test_negative_or_empty_spelling_is_false(text: str) -> None:
    assert parse_flag(text) is False


@pytest.mark.parametrize("text", ["flase", "2", "none", "y", "disabled"])
def test_other_spelling_is_rejected_with_the_accepted_ones(text: str) -> None:
    with pytest.raises(ValueError, match="true or false, 1 or 0"):
        parse_flag(text)
