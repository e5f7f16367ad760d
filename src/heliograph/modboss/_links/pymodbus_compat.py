# SPDX-License-Identifier: Apache-2.0
"""Interprets the settings, responses and errors of every supported pymodbus version."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from heliograph.modboss._links import function_codes as fc
from heliograph.modboss._links.write_checks import Confirmation
from heliograph.modboss.errors import DeviceError, OptionError
from heliograph.modboss.faults import (
    CorruptReplyError,
    LinkError,
    LinkLostError,
    ReplyTimeoutError,
    UnreachableError,
    exception_reply,
)

# Error messages of pymodbus 3.6 and later that mean the request was never sent.
_NOT_SENT_MESSAGES: Final = ("Not connected", "Failed to connect", "cannot connect")


def server_of(client: Any) -> dict[str, Any]:
    """Return the event metadata that describes a pymodbus client's server."""
    params = client.comm_params
    kind = params.comm_type.name.lower()
    if kind == "serial":
        return {"server_address": params.host, "network_transport": kind}
    transport = "udp" if kind == "udp" else "tcp"
    return {
        "server_address": params.host,
        "server_port": params.port,
        "network_transport": transport,
    }


def has_serial_framing(client: Any) -> bool:
    """Return whether a pymodbus client uses RTU or ASCII framing."""
    # The framers were renamed in 3.7, which also moved that of an async client to `ctx`.
    framer = getattr(client, "framer", None) or getattr(
        getattr(client, "ctx", None), "framer", None
    )
    return any(framing in type(framer).__name__.lower() for framing in ("rtu", "ascii"))


def _find_retry_settings(client: Any) -> list[tuple[Any, int]]:
    """Return the objects that hold a client's `retries` in its version, each with the value."""
    parts = [getattr(client, name, None) for name in ("ctx", "transaction", "params")]
    owners: list[Any] = [owner for owner in (client, *parts) if hasattr(owner, "retries")]
    return [(owner, owner.retries) for owner in owners if isinstance(owner.retries, int)]


def max_transmissions_of(client: Any) -> int:
    """Return how many times a pymodbus client sends a request that gets no response."""
    return 1 + max([0, *(retries for _, retries in _find_retry_settings(client))])


@contextmanager
def suspend_retries(client: Any) -> Iterator[None]:
    """Keep a pymodbus client from resending requests during the block. Connect it first.

    Raises:
        OptionError: The client may resend requests, and the setting for that can't be found.
    """
    settings = _find_retry_settings(client)
    # Since 3.17, a synchronous network client has no socket. When it connects, it creates an async
    # client with a copy of its `retries`, and sends through that one.
    if getattr(client, "socket", True) is None and client.connected:
        copies = _find_retry_settings(getattr(client, "_async_client", None))
        if copies or max_transmissions_of(client) > 1:
            settings = copies
    if not settings:
        raise OptionError(
            f"can't keep this version of pymodbus from resending a write through {client}, so "
            "nothing was sent; pass a transport such as Tcp(host) instead of the client"
        )
    for owner, _ in settings:
        owner.retries = 0
    try:
        yield
    finally:
        for owner, retries in settings:
            owner.retries = retries


def confirmation_of(response: Any) -> Confirmation:
    """Return what the response to a write confirms."""
    match response.function_code:
        case fc.WRITE_SINGLE_COIL | fc.WRITE_SINGLE_REGISTER if hasattr(response, "value"):
            content = response.value  # up to pymodbus 3.7
        case fc.WRITE_SINGLE_COIL:
            content = response.bits[0]
        case fc.WRITE_SINGLE_REGISTER:
            content = response.registers[0]
        case fc.MASK_WRITE_REGISTER:
            content = response.and_mask, response.or_mask
        case _:
            content = response.count
    return Confirmation(response.address, content)


def fault_of(response: Any, description: str) -> DeviceError | None:
    """Translate a pymodbus response or exception into a `DeviceError`, or return None."""
    if not isinstance(response, Exception):
        # For a broadcast, pymodbus versions return None, a string, or function code 0xFF.
        is_exception = fc.EXCEPTION_BIT <= getattr(response, "function_code", 0) < 0xFF
        return exception_reply(int(response.exception_code), description) if is_exception else None
    exceptions: Any = sys.modules["pymodbus.exceptions"]
    text = str(response)
    error_class: type[LinkError]
    # pymodbus 3.6 wraps a lost connection in a ModbusIOException.
    if isinstance(response, exceptions.ConnectionException) or "[Connection]" in text:
        error_class = (
            UnreachableError
            if any(message in text for message in _NOT_SENT_MESSAGES)
            else LinkLostError
        )
    elif isinstance(response, exceptions.ModbusIOException):  # returned, not raised, up to 3.7
        error_class = ReplyTimeoutError if "no response" in text.lower() else CorruptReplyError
    elif isinstance(response, OSError):  # synchronous clients don't wrap socket and serial errors
        error_class = ReplyTimeoutError if isinstance(response, TimeoutError) else LinkLostError
    else:
        return None
    fault = error_class(f"{description}: {text}")
    fault.repeated = True
    return fault
