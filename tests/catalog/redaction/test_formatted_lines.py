# SPDX-License-Identifier: Apache-2.0
"""A record's secret fields are masked in the line that a formatter has made of it."""

from __future__ import annotations

import json
from uuid import UUID

import pytest

from heliograph._secret_patterns.scanner import SecretScanner
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.formatted_lines import mask_formatted_fields, mask_rendered_line

pytestmark = pytest.mark.security

SECRET = "quince4471"
TOKEN = UUID(int=4471)


class Unprintable:
    def __repr__(self):
        raise RuntimeError


@pytest.mark.parametrize(
    ("fields", "printed"),
    [
        ({"password": SECRET}, SECRET),
        ({"login": {"api_key": [SECRET, "", None]}}, SECRET),
        ({"token": TOKEN}, str(TOKEN)),
        ({"token": TOKEN}, repr(TOKEN)),
        ({"password": Unprintable(), "secret": SECRET}, SECRET),
    ],
)
def test_secret_value_is_masked_without_its_name(fields, printed):
    line = mask_formatted_fields(f"north | {printed} | done", {"gate": "north", **fields})

    assert line == "north | *** | done"


def test_rendered_json_stays_valid():
    line = mask_rendered_line(json.dumps({"event": "login", "password": SECRET}))

    assert json.loads(line) == {"event": "login", "password": "***"}


def test_only_sensitive_keys_are_masked_if_the_search_is_disabled(monkeypatch):
    scanner = SecretScanner(frozenset({"email"}), finds_secrets=False)
    monkeypatch.setattr(current_redactor(), "values", scanner)

    line = mask_rendered_line(f"login(email='ida@mill.example', password={SECRET})")

    assert "ida@" not in line
    assert SECRET in line
