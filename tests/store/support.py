# SPDX-License-Identifier: Apache-2.0
"""Fills and drains stores. The tests' child processes import this module too."""

from __future__ import annotations

import gzip
import random
from collections.abc import Iterator
from itertools import islice

from heliograph.store import Store
from heliograph.store._settings import Signal


def put_requests(
    store: Store, *numbers: int, signal: Signal = "metrics", size: int = 0, time_ns: int = 1
) -> None:
    """Add one fake request for each number. It counts as `number % 10 + 1` items.

    Args:
        store: The store to add the requests to.
        numbers: The numbers that identify the requests.
        signal: The signal of the requests.
        size: The number of incompressible bytes to pad each request with.
        time_ns: The timestamp of the requests.
    """
    for number in numbers:
        padding = random.Random(number).randbytes(size)
        store.put(signal, b"%d " % number + padding, number % 10 + 1, time_ns)


def deliver_requests(
    store: Store, signal: Signal = "metrics", *, live: bool = False
) -> Iterator[bytes]:
    """Mark the pending requests as delivered one by one, and yield each one decompressed."""
    while (pending := store.next(signal, live=live)) is not None:
        entry, request = pending
        store.done(signal, entry, entry.items)
        yield gzip.decompress(request)


def drain(
    store: Store, signal: Signal = "metrics", *, live: bool = False, max_requests: int = 1000
) -> list[int]:
    """Deliver the requests that `put_requests` added, and return their numbers in order."""
    requests = islice(deliver_requests(store, signal, live=live), max_requests)
    return [int(request.split(b" ")[0]) for request in requests]
