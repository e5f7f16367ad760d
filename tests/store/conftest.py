# SPDX-License-Identifier: Apache-2.0
"""Stops the threads of stores that a test has left open to simulate a crash."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from heliograph.store._store import Store


@pytest.fixture(autouse=True)
def stop_store_threads(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Keep a store's thread from logging during a later test that its directory is missing."""
    stores: list[Store] = []
    run = Store._run

    def register_and_run(store: Store) -> None:
        stores.append(store)
        run(store)

    monkeypatch.setattr(Store, "_run", register_and_run)
    yield
    for store in stores:
        store._closed = True
        store._wake.set()
        store._thread.join()
