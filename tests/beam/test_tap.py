# SPDX-License-Identifier: Apache-2.0
"""The compiled code that nodes load."""

from __future__ import annotations

import pytest

from heliograph.beam import ObserveError, RemoteCallError
from heliograph.beam._tap import compiled_tap, load_tap
from heliograph.erlang import Atom
from tests.beam.compile_tap import PACKAGE_DIRECTORY, compile_tap


def parse_chunks(code: bytes) -> dict[bytes, bytes]:
    """Return a BEAM file's chunks. After a 12-byte header, each has a name, a size and data."""
    chunks, pos = {}, 12
    while pos < len(code):
        size = int.from_bytes(code[pos + 4 : pos + 8])
        chunks[code[pos : pos + 4]] = code[pos + 8 : pos + 8 + size]
        pos += 8 + (size + 3) // 4 * 4
    return chunks


@pytest.mark.thorough
def test_compiled_tap_matches_its_source(foreign_tool) -> None:
    """If this fails: run `python -m tests.beam.compile_tap`."""
    name, code = compiled_tap()
    committed, compiled = (
        parse_chunks(code),
        parse_chunks(compile_tap(foreign_tool("erlc", "erlang-base"))),
    )

    assert name.encode() in compiled[b"AtU8"]  # the name contains a hash of the source
    if compiled[b"CInf"] == committed[b"CInf"]:  # other compiler versions generate different code
        assert compiled == committed


def test_tap_source_has_no_binary_syntax() -> None:
    """Erlang/OTP 29 rejects the code that older compilers generate for binary matching."""
    assert "<<" not in PACKAGE_DIRECTORY.joinpath("heliograph_tap.erl").read_text("utf-8")


@pytest.mark.anyio
@pytest.mark.parametrize(
    "response", [(Atom("error"), Atom("badfile")), RemoteCallError("no", None)]
)
async def test_failure_to_load_the_tap_raises_observe_error(response: object) -> None:
    class IncompatibleNode:
        peer = "old@127.0.0.1"

        async def call(self, _module, function, *_arguments):
            if function == "is_loaded":
                return False
            if isinstance(response, Exception):
                raise response
            return response

    with pytest.raises(ObserveError, match="cannot load the observing module"):
        await load_tap(IncompatibleNode())
