# SPDX-License-Identifier: Apache-2.0
"""The Modbus exception codes with which the gateway rejects a client's request.

See MODBUS Application Protocol V1.1b3, section 7.
"""

from __future__ import annotations

from typing import Final, Literal

from heliograph.modboss import (
    ExceptionReplyError,
    LinkClosedError,
    UnreachableError,
    VerifyError,
    WriteMismatchError,
)
lazy from heliograph.modboss import DeviceError

ILLEGAL_FUNCTION: Final = 1
ILLEGAL_ADDRESS: Final = 2
ILLEGAL_VALUE: Final = 3
DEVICE_FAILURE: Final = 4
BUSY: Final = 6
GATEWAY_PATH_UNAVAILABLE: Final = 10
GATEWAY_TARGET_NO_RESPONSE: Final = 11


class RefusedError(Exception):
    """A request was rejected, and gets an exception response with `code`."""

    def __init__(self, code: int, reason: str = "") -> None:
        super().__init__(reason or f"exception {code}")
        self.code = code


class RegisterSettlingError(RefusedError):
    """A write must wait until another bit of its register has settled."""


class WriteDroppedError(RefusedError):
    """A write was dropped before any part of it took effect."""

    def __init__(self, cause: Literal["stale", "superseded"], reason: str) -> None:
        super().__init__(BUSY, reason)
        self.cause: Literal["stale", "superseded"] = cause


def to_client_exception(error: DeviceError) -> RefusedError:
    """Map an error between the gateway and a device to the exception code for the client."""
    if isinstance(error, ExceptionReplyError):
        return RefusedError(error.code, str(error))
    if isinstance(error, WriteMismatchError | VerifyError):
        return RefusedError(ILLEGAL_VALUE, str(error))
    unreachable = isinstance(error, UnreachableError | LinkClosedError)
    return RefusedError(
        GATEWAY_PATH_UNAVAILABLE if unreachable else GATEWAY_TARGET_NO_RESPONSE, str(error)
    )
