# SPDX-License-Identifier: Apache-2.0
"""Load the tap, the Erlang module that captures events, into a node's memory.

`heliograph_tap.erl` is the source. The package ships it precompiled as `heliograph_tap.beam`, so
that the node needs no compiler and the compiler's atoms don't fill its atom table. No file is
written on the node.
"""

from __future__ import annotations

import re
from functools import cache
from importlib.resources import files

from heliograph.beam.errors import ObserveError, RemoteCallError
from heliograph.erlang import Atom
from heliograph.erlang._text import format_term
lazy from heliograph.beam._connection_interface import BeamConnection

__all__ = ["compiled_tap", "load_tap"]


@cache
def compiled_tap() -> tuple[str, bytes]:
    """Return the tap's module name and bytecode.

    The name includes a hash of the source, because loading a different version under the same name
    would kill the relays of other observers.
    """
    code = files("heliograph.beam").joinpath("heliograph_tap.beam").read_bytes()
    match = re.search(rb"heliograph_tap_[0-9a-f]{8}", code)
    assert match is not None, "the bytecode contains the module name"
    return match.group().decode(), code


async def load_tap(connection: BeamConnection) -> str:
    """Load the tap unless it is already loaded, and return its module name.

    Raises:
        ObserveError: The node can't load the module.
        UnreachableError: The connection was lost.
    """
    name, code = compiled_tap()
    if await connection.call("code", "is_loaded", Atom(name)) is not False:
        return name
    try:
        result = await connection.call("code", "load_binary", Atom(name), [*b"heliograph"], code)
    except RemoteCallError as error:
        raise ObserveError(f"{connection.peer} cannot load the observing module: {error}") from None
    if result != (Atom("module"), Atom(name)):
        reason = format_term(result, limit=200)
        raise ObserveError(
            f"{connection.peer} cannot load the observing module: {reason}; "
            "Erlang/OTP 25 to 29 is required"
        )
    return name
