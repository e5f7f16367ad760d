# SPDX-License-Identifier: Apache-2.0
"""Former names of attributes and parameters."""

from __future__ import annotations

import inspect
from dataclasses import dataclass

import pytest

from heliograph._util.aliases import REQUIRED, alias, resolve_aliases


def test_assigning_the_former_attribute_sets_the_current_one() -> None:
    class Settings:
        ca_file = "old.pem"
        authority = alias("ca_file")

    settings = Settings()
    settings.authority = "new.pem"

    assert settings.ca_file == "new.pem"


def test_signature_shows_aliases_and_required_parameters() -> None:
    @resolve_aliases
    def connect(*, ca_file: str = REQUIRED, authority: str = alias("ca_file")) -> None: ...

    signature = str(inspect.signature(connect))

    assert "<required>" in signature
    assert "<alias of ca_file>" in signature


@resolve_aliases
def dial(
    host: str, /, *, ca_file: str = REQUIRED, timeout: float = 1, authority: str = alias("ca_file")
) -> None:
    if timeout < 0:
        raise TypeError("from the body")


@pytest.mark.parametrize("others", [{}, {"ca_file": "ca.pem"}, {"authority": "ca.pem"}])
def test_unknown_keyword_suggests_the_nearest_parameter(others: dict[str, str]) -> None:
    with pytest.raises(TypeError, match=r"dial\(\).*'time_out'; did you mean 'timeout'"):
        dial("db", time_out=3, **others)


@pytest.mark.parametrize("keyword", ["port", "host", "authorities"])
def test_dissimilar_keyword_lists_only_the_current_keywords(keyword: str) -> None:
    with pytest.raises(TypeError, match=rf"'{keyword}'; [a-z ]+ ca_file, timeout$"):
        dial("db", ca_file="ca.pem", **{keyword: 1})


def test_unknown_keyword_of_a_dataclass_does_not_suggest_self() -> None:
    @resolve_aliases
    @dataclass
    class Tls:
        ca_file: str = ""
        authority: str = alias("ca_file")

    with pytest.raises(TypeError, match=r"Tls\(\).*'shelf'; [a-z ]+ ca_file$"):
        Tls(shelf=1)


def test_type_error_of_the_body_is_unchanged() -> None:
    @resolve_aliases
    def forward(*, ca_file: str = "", authority: str = alias("ca_file"), **options: int) -> None:
        raise TypeError("from the body")

    with pytest.raises(TypeError, match=r"^from the body$"):
        dial("db", authority="ca.pem", timeout=-1)
    with pytest.raises(TypeError, match=r"^from the body$"):
        forward(port=1)
