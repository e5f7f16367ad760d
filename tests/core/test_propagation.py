# SPDX-License-Identifier: Apache-2.0
"""The default no-op propagator, and replacing it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping
from contextlib import contextmanager

import pytest

import heliograph
from heliograph import Propagator, Telemetry


class WordPropagator(Propagator):
    """Propagates one word in place of a trace context."""

    current = "none"

    def inject(self, carrier: MutableMapping[str, str]) -> None:
        carrier["word"] = self.current

    @contextmanager
    def extract(self, carrier: Mapping[str, str]) -> Iterator[None]:
        before, self.current = self.current, carrier.get("word", self.current)
        yield
        self.current = before


def test_default_propagator_injects_nothing() -> None:
    carrier: dict[str, str] = {}
    Propagator().inject(carrier)

    assert carrier == {}


@pytest.mark.parametrize("carrier", [{}, {"traceparent": "broken"}])
def test_default_propagator_extracts_nothing(carrier: dict[str, str]) -> None:
    propagator = Propagator()

    with propagator.extract(carrier) as nothing, propagator.extract(carrier):
        assert nothing is None

    with pytest.raises(LookupError), propagator.extract(carrier):
        raise LookupError


def test_new_dispatcher_has_the_no_op_propagator(telemetry: Telemetry) -> None:
    assert type(telemetry.propagator) is Propagator


def test_propagator_is_per_dispatcher(telemetry: Telemetry) -> None:
    telemetry.propagator = custom = WordPropagator()

    assert telemetry.propagator is custom
    assert Telemetry().propagator is not custom
    assert heliograph.propagator() is not custom


def test_set_propagator_returns_the_previous_one() -> None:
    custom = WordPropagator()
    before = heliograph.set_propagator(custom)
    try:
        assert heliograph.propagator() is custom
        assert heliograph.default().propagator is custom
    finally:
        assert heliograph.set_propagator(before) is custom
    assert heliograph.propagator() is before


def test_injected_context_can_be_extracted() -> None:
    carrier: dict[str, str] = {}
    sender, receiver = WordPropagator(), WordPropagator()
    sender.current = "hello"
    sender.inject(carrier)

    with receiver.extract(carrier):
        assert receiver.current == "hello"
    assert receiver.current == "none"
