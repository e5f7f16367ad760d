# SPDX-License-Identifier: Apache-2.0
"""The probe reads that precede a request whose response would be ambiguous, for every client.

`late_responses` and `echo_filter` explain what a response can be confused with.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from heliograph.modboss.faults import (
    DesyncError,
    ExceptionReplyError,
    GatewayTargetError,
    LinkError,
)
from heliograph.modboss.links import function_codes as fc
from heliograph.modboss.links.echo_filter import response_may_equal_request
from heliograph.modboss.links.late_responses import LateResponses, RequestFields

# For each write function code, the read that is sent first to detect whether the line echoes.
_ECHO_PROBES: Final[dict[int, int]] = {
    fc.WRITE_SINGLE_COIL: fc.READ_COILS,
    fc.WRITE_SINGLE_REGISTER: fc.READ_HOLDING_REGISTERS,
    fc.MASK_WRITE_REGISTER: fc.READ_HOLDING_REGISTERS,
}
# The maximum number of probes per request. Two are enough unless the unit was offline for a long
# time (see `late_responses`).
MAX_PROBES: Final = 10


class Probe(NamedTuple):
    """A read whose values are discarded."""

    function: int
    address: int
    quantity: int


def choose_sync_probe(
    late: LateResponses, request: RequestFields, *, may_repeat: bool = True
) -> Probe:
    """Return a read that rules out outstanding responses; see `LateResponses.choose_probe`."""
    device_id, function, address, count = request
    read_count = count if function in fc.READS else 1
    function, count = late.choose_probe(device_id, function, read_count, may_repeat=may_repeat)
    return Probe(function, min(address, 0x10000 - count), count)


def choose_echo_probe(request: RequestFields) -> Probe | None:
    """Return a read that reveals an echo, or None if an echo can't pass for the response."""
    device_id, function, address, count = request
    if device_id and response_may_equal_request(function, address, count):
        return Probe(_ECHO_PROBES.get(function, function), address, 1)
    return None


@contextmanager
def handle_probe_errors(late: LateResponses, device_id: int) -> Iterator[None]:
    """Ignore a probe's exception response, and raise other errors for the unsent request."""
    try:
        yield
    except (LinkError, GatewayTargetError) as fault:
        if fault.doubt:  # the probe was sent
            late.probe_failed(device_id)
        fault.doubt = ""
        raise
    except ExceptionReplyError:
        pass  # an exception response also shows that the unit is in sync


def build_out_of_sync_error(link_name: str, device_id: int) -> DesyncError:
    """Return the error for a request that is still ambiguous after `MAX_PROBES` probes."""
    error = DesyncError(
        f"{link_name}, device {device_id}: still responding to earlier requests; increase its "
        "timeout"
    )
    error.doubt = ""  # the request was not sent
    return error
