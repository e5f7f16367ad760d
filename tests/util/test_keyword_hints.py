# SPDX-License-Identifier: Apache-2.0
"""The suggestions for an unknown keyword argument."""

from __future__ import annotations

import pytest

from heliograph._util.keyword_hints import suggest_keywords


@suggest_keywords
def dial(*, ca_file: str = "", timeout: float = 1) -> None:
    if timeout < 0:
        raise TypeError("from the body")


def test_unknown_keyword_suggests_the_nearest_parameter() -> None:
    with pytest.raises(TypeError, match=r"dial\(\).*'time_out'; did you mean 'timeout'"):
        dial(time_out=3)


def test_dissimilar_keyword_lists_the_parameters() -> None:
    with pytest.raises(TypeError, match=r"'port'; it takes ca_file, timeout$"):
        dial(port=1)


def test_type_error_of_the_body_is_unchanged() -> None:
    with pytest.raises(TypeError, match=r"^from the body$"):
        dial(timeout=-1)
