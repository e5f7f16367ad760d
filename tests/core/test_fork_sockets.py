# SPDX-License-Identifier: Apache-2.0
"""What a program has closed is closed, though a child of a fork lives on."""

from __future__ import annotations

import asyncio
import multiprocessing
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from heliograph.apps.asgi_server import HttpServer
from heliograph.modboss import Device, Schema, Tcp, holding_register
from tests.support.timeouts import WAIT_TIMEOUT_S

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")


class Meter(Schema):
    power = holding_register(0, "uint16")


@contextmanager
def child():
    """Run the child of a fork that does nothing."""
    here, there = multiprocessing.Pipe()

    def live():
        there.send("forked")
        there.recv()

    process = multiprocessing.get_context("fork").Process(target=live)
    process.start()
    here.recv()  # only now it has let the sockets go
    try:
        yield
    finally:
        here.send("end")
        process.join()


def answer(meter):
    """Answer requests for one register until the connection is closed."""
    connection, _ = meter.accept()
    with connection:
        connection.settimeout(WAIT_TIMEOUT_S)
        while request := connection.recv(260):
            connection.sendall(request[:4] + b"\0\5" + request[6:8] + b"\2\0\7")


def test_a_device_that_takes_one_connection_is_free_again():
    with socket.create_server(("127.0.0.1", 0)) as meter, ThreadPoolExecutor() as pool:
        answered = pool.submit(answer, meter)
        with Device(Meter, Tcp(*meter.getsockname())) as device:
            assert device.read("power") == 7
            with child():
                device.close()
                answered.result(WAIT_TIMEOUT_S)


def test_another_program_can_listen_at_the_address_of_a_server():
    async def main():
        server = HttpServer(None, "127.0.0.1", 0)
        await server.listen()
        port = server.port
        with child():
            await server.close()
            socket.create_server(("127.0.0.1", port)).close()

    asyncio.run(main())
