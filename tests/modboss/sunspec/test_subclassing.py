# SPDX-License-Identifier: Apache-2.0
"""A subclass of `SunSpec` can change settings, but can't add fields."""

from __future__ import annotations

import pytest

from heliograph.modboss import Schema, holding_register
from heliograph.modboss.sunspec import SunSpec


class Battery(Schema):
    charge = holding_register(10, "uint16")


@pytest.mark.parametrize(
    ("bases", "body"),
    [((SunSpec, Battery), {}), ((Battery, SunSpec), {}), ((SunSpec,), {"charge": Battery.charge})],
)
def test_subclass_with_fields_is_logged(bases, body, caplog):
    type(Schema)("Hybrid", bases, body)

    assert "fields are ignored" in caplog.text


def test_subclass_with_only_settings_is_not_logged(caplog):
    type(Schema)("Sma", (SunSpec,), {}, connection={"unit": 126})

    assert not caplog.messages
