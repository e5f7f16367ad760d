# SPDX-License-Identifier: Apache-2.0
"""Cached names and reused conversions export exactly what a conversion from scratch does."""

from __future__ import annotations

from random import Random
from uuid import UUID

import pytest

from heliograph import Ok
from heliograph._core.policy import Policy, record
from heliograph.catalog import EventSpec, load_text
from heliograph.otel._recording.undeclared_values import (
    MAX_ATTRIBUTES,
    AttributeNames,
    UndeclaredValues,
)

SHARED = """
catalog: shared
version: 1.0.0
brief: Shared fields
fields:
  user: {type: string, brief: A user, sensitivity: sensitive}
"""
API_KEYS = [prefix + "a1B2" * 9 for prefix in ("sk-", "ghp_", "xoxb-")]
KEYS = ["user", "order", "total", "token", "reason", "not a name"]
VALUES = [
    *API_KEYS,
    *["card", "password=x", "\ud800", "a" * 300],
    *[True, 1, 1.0, 0.0, -0.0, 2**64, float("nan")],
    *[None, UUID(int=7), [], Ok(1)],
]
DECLARATIONS = [
    {"sensitive_attributes": [f"kiosk.{key}" for key in KEYS]},
    {"sensitive_metadata": {"kiosk.sale.start": ["total"]}},
    {"unexported_metadata": {"kiosk.sale.stop": ["user"]}},
]


class Stage:
    """The extractor for one of a span's events."""

    def __init__(self, kind, names, max_length=256):
        self._arguments = EventSpec(f"kiosk.sale.{kind}", "", "kiosk", kind), names, max_length
        self._omitted = []
        self._extractor = UndeclaredValues(*self._arguments, self._omitted.append)
        self.attributes = {}

    def take(self, measurements, metadata, earlier=None):
        """Extract the attributes, and assert that an extractor without any state agrees."""
        self.attributes = {}
        self._omitted.clear()
        conversion = self._extractor.take(self.attributes, measurements, metadata, earlier)

        expected = {}
        omitted = []
        UndeclaredValues(*self._arguments, omitted.append).take(expected, measurements, metadata)
        assert repr(self.attributes) == repr(expected)  # unlike ==, this tells True from 1
        assert self._omitted == omitted
        return conversion


def random_fields(rng):
    if rng.random() < 0.03:
        return {f"key{number}": number for number in range(MAX_ATTRIBUTES + rng.randrange(2))}
    return {key: rng.choice(VALUES) for key in rng.sample(KEYS, rng.randrange(3))}


def random_measurements(rng):
    return random_fields(rng) if rng.random() < 0.1 else {"monotonic_time": 1}


@pytest.mark.medium
def test_random_spans_are_converted_as_without_shortcuts(monkeypatch):
    monkeypatch.setattr(record, "policy", Policy())
    shared = load_text(SHARED)
    rng = Random(0)
    reused_count = 0
    for _ in range(200):
        record.policy = Policy()
        names = AttributeNames("kiosk", [])
        start = Stage("start", names)
        endings = [
            Stage("stop", names),
            Stage("exception", names),
            # A bridge with other settings can adopt an open span.
            Stage("stop", names, max_length=3),
            Stage("stop", AttributeNames("stall", [])),
        ]
        for _ in range(10):
            metadata = random_fields(rng)
            earlier = start.take(random_measurements(rng), metadata)
            match rng.randrange(10):
                case 0:
                    metadata.update(random_fields(rng))
                case 1:
                    metadata.update(dict.fromkeys(metadata, rng.choice(VALUES)))
                case 2:
                    metadata = dict(zip(KEYS, metadata.values(), strict=False))
                case 3:
                    record.policy = record.policy.merge(rng.choice(DECLARATIONS))
                case 4:
                    names.share(shared)
            [ending] = rng.choices(endings, weights=[7, 1, 1, 1])
            conversion = ending.take(random_measurements(rng), metadata, earlier)
            if earlier is not None and conversion is earlier:
                reused_count += 1

    assert reused_count > 200


@pytest.mark.parametrize("api_key", API_KEYS)
def test_single_word_api_key_is_redacted_in_a_field_that_was_harmless(api_key):
    names = AttributeNames("kiosk", [])
    start = Stage("start", names)
    stop = Stage("stop", names)
    start.take({}, {"order": "card"})

    earlier = start.take({}, {"order": api_key})

    assert stop.take({}, {"order": api_key}, earlier) is earlier
    assert start.attributes == stop.attributes == {"kiosk.order": "***"}


def test_equal_value_of_another_type_is_converted_again():
    names = AttributeNames("kiosk", [])
    stop = Stage("stop", names)

    stop.take({}, {"total": True}, Stage("start", names).take({}, {"total": 1}))

    assert stop.attributes["kiosk.total"] is True


def test_mutable_value_is_converted_again():
    class Ticket(UUID):
        __setattr__ = object.__setattr__

    names = AttributeNames("kiosk", [])
    stop = Stage("stop", names)
    metadata = {"order": Ticket(int=1)}
    earlier = Stage("start", names).take({}, metadata)

    metadata["order"].int = 2
    stop.take({}, metadata, earlier)

    assert stop.attributes == {"kiosk.order": str(UUID(int=2))}
