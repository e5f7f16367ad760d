# SPDX-License-Identifier: Apache-2.0
"""Every codec is classified by whether a limit on its values can have an effect."""

from typing import get_args

import pytest

from heliograph.apps.gateway._config.alarm_limits import _WITHOUT_NUMBERS, TOLERATED_TEXTS
from heliograph.modboss import Schema
from heliograph.modboss.codecs._codec_lookup import NAMES
from heliograph.modboss.codecs._numbers import FloatName, IntName

NUMBERS = {"bcd", "bits", "boolean", "raw", "signed_int", "unsigned_int"}
NUMBERS |= {*get_args(IntName), *get_args(FloatName)}


def test_every_codec_is_numeric_or_listed_as_non_numeric():
    assert set(NAMES) - _WITHOUT_NUMBERS - TOLERATED_TEXTS == NUMBERS


@pytest.mark.parametrize("codec", sorted(NUMBERS - {"bits", "boolean"}))
def test_numeric_codec_accepts_ignore_above(codec):
    level = {"name": "level", "type": "input_register", "address": 0, "codec": codec}

    schema = Schema.from_mappings("Tank", [{**level, "ignore_above": 9}])

    assert schema.mappings["level"].ignore.above == 9
