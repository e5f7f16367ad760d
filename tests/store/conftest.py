# SPDX-License-Identifier: Apache-2.0
"""Ends the threads of stores that a test has left open, as a killed process would."""

from __future__ import annotations

import pytest

from heliograph.store.store import Store


@pytest.fixture(autouse=True)
def no_store_outlives_its_test(monkeypatch):
    """A store's thread would log that its folder is gone, into the records of a later test."""
    stores, run = [], Store._run
    monkeypatch.setattr(Store, "_run", lambda store: (stores.append(store), run(store)))
    yield
    for store in stores:
        store._closed = True
        store._wake.set()
        store._thread.join()
