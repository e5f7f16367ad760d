# SPDX-License-Identifier: Apache-2.0
"""Forked workers that perform one operation at a time, so that the order is deterministic."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Final

from tests.parity.workload import Operation, Round
from tests.support.timeouts import WAIT_TIMEOUT_S

_FLUSH: Final = "flush"
_EXIT: Final = "exit"


class WorkerPool:
    """Starts each worker when it is first needed, and again after it has exited."""

    def __init__(self, perform: Callable[[Operation], None], flush: Callable[[], None]) -> None:
        self._perform = perform
        self._flush = flush
        self._workers: dict[int, tuple[multiprocessing.Process, Connection]] = {}

    def run(self, round_: Round) -> None:
        """Perform a round, and flush the workers, each of which exports its own readings."""
        for operation in round_.operations:
            self._request(operation.worker, operation)
        if round_.exiting_worker is not None and not round_.is_killed:
            self._stop(round_.exiting_worker, kill=False)  # it has to flush without being asked
        for number in self._workers:
            self._request(number, _FLUSH)
        if round_.exiting_worker is not None and round_.is_killed:
            self._stop(round_.exiting_worker, kill=True)

    def close(self) -> None:
        for number in list(self._workers):
            self._stop(number, kill=True)

    def _request(self, number: int, request: Operation | str) -> None:
        if number not in self._workers:
            self._start(number)
        _, connection = self._workers[number]
        connection.send(request)
        assert connection.poll(WAIT_TIMEOUT_S), f"worker {number} is unresponsive"
        connection.recv()

    def _start(self, number: int) -> None:
        context = multiprocessing.get_context("fork")
        connection, worker_connection = context.Pipe()
        with worker_connection:
            process = context.Process(target=self._serve, args=[worker_connection])
            process.start()
        self._workers[number] = process, connection

    def _serve(self, connection: Connection) -> None:
        while (request := connection.recv()) != _EXIT:
            if request == _FLUSH:
                self._flush()
            else:
                self._perform(request)
            connection.send(None)

    def _stop(self, number: int, *, kill: bool) -> None:
        process, connection = self._workers[number]
        if kill:
            process.kill()
        else:
            connection.send(_EXIT)
        process.join(WAIT_TIMEOUT_S)
        assert kill or process.exitcode == 0
        del self._workers[number]
        connection.close()
        process.close()
