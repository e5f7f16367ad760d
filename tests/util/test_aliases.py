# SPDX-License-Identifier: Apache-2.0
"""Former names of attributes and parameters."""

from __future__ import annotations

import inspect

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
