# SPDX-License-Identifier: Apache-2.0
"""Errors for invalid responses name the likely cause."""

from __future__ import annotations

import asyncio

import pytest

from heliograph.modboss import LinkError, RtuOverTcp, Tcp
from heliograph.modboss._links.frames import Mbap, Rtu, response_size
from heliograph.modboss._links.modbus_client import ModbusClient

ONE_REGISTER = b"\x03\x02\x00\x07"
RTU_RESPONSE = Rtu(response_size).encode(1, 0, ONE_REGISTER)


class RespondingTransport:
    """Responds in the next loop iteration, so that the response precedes the timeout."""

    def __init__(self, client, response):
        self.write = lambda _: asyncio.get_running_loop().call_soon(client.data_received, response)


@pytest.mark.parametrize(
    ("transport", "response", "hint"),
    [
        (Tcp, RTU_RESPONSE, r"it is an RTU frame, so use rtu\+tcp://"),
        (Tcp, b"Q" + Mbap().encode(1, 1, ONE_REGISTER), "disable the converter's heartbeat"),
        (Tcp, b"login: ", "6c 6f 67 69 6e 3a 20$"),
        (RtuOverTcp, RTU_RESPONSE, "too few values: .* lower `max_batch_reads`"),
    ],
)
def test_invalid_response_has_a_hint(transport, response, hint):
    async def read():
        client = ModbusClient(transport("127.0.0.1", timeout=0.01), lambda *_: None)
        client.connection_made(RespondingTransport(client, response))
        await client.read_holding_registers(0, 2, 1)

    with pytest.raises(LinkError, match=hint):
        asyncio.run(read())
