# SPDX-License-Identifier: Apache-2.0
"""`cached_property` caches per instance and never makes one thread wait for another."""

from __future__ import annotations

import threading

from heliograph._util.forks.properties import cached_property
from tests.support.threads import run_concurrently
from tests.support.timeouts import WAIT_TIMEOUT_S


class Cache:
    def __init__(self, on_compute):
        self._on_compute = on_compute

    @cached_property
    def value(self):
        """A new object."""
        self._on_compute()
        return object()


def test_value_is_computed_once_per_instance():
    calls = []
    first = Cache(lambda: calls.append("first"))
    second = Cache(lambda: calls.append("second"))

    assert first.value is first.value
    assert second.value is not first.value
    assert calls == ["first", "second"]


def test_concurrent_first_reads_do_not_block_and_return_the_same_value():
    both_computing = threading.Barrier(2, timeout=WAIT_TIMEOUT_S)
    cache = Cache(both_computing.wait)
    values = []

    run_concurrently(*[lambda: values.append(cache.value)] * 2)

    assert values == [cache.value, cache.value]


def test_class_attribute_has_the_docstring():
    assert Cache.value.__doc__ == "A new object."
