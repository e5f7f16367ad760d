# SPDX-License-Identifier: Apache-2.0
"""Runs functions in parallel threads, to expose race conditions."""

from __future__ import annotations

import threading
from collections.abc import Callable

from tests.support.timeouts import WAIT_TIMEOUT_S


def run_concurrently(*functions: Callable[[], object]) -> None:
    """Start each function in a separate thread at the same time, and re-raise the first error."""
    barrier = threading.Barrier(len(functions), timeout=WAIT_TIMEOUT_S)
    errors: list[BaseException] = []

    def run(function: Callable[[], object]) -> None:
        try:
            barrier.wait()
            function()
        except BaseException as error:  # noqa: BLE001 - re-raised in the calling thread
            errors.append(error)

    threads = [threading.Thread(target=run, args=(function,)) for function in functions]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
