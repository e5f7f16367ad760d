# SPDX-License-Identifier: Apache-2.0
"""The compiled code that nodes load."""

from __future__ import annotations

import pytest

from heliograph.beam import ObserveError, RemoteCallError
from heliograph.beam.tap import compiled_tap, load_tap
from heliograph.erlang import Atom
from tests.beam.compile_tap import PACKAGE_DIRECTORY, compile_tap


def chunks(code: bytes) -> dict[bytes, bytes]:
    """The parts of a compiled module: "FOR1", size, "BEAM"; then name, size and data of each."""
    found, pos = {}, 12
    while pos < len(code):
        size = int.from_bytes(code[pos + 4 : pos + 8])
        found[code[pos : pos + 4]] = code[pos + 8 : pos + 8 + size]
        pos += 8 + (size + 3) // 4 * 4
    return found


@pytest.mark.thorough
def test_the_code_is_what_its_source_gives(foreign_tool) -> None:
    """If this fails: run `python -m tests.beam.compile_tap`."""
    name, code = compiled_tap()
    kept, made = chunks(code), chunks(compile_tap(foreign_tool("erlc", "erlang-base")))

    assert name.encode() in made[b"AtU8"]  # it has a hash of the source
    if made[b"CInf"] == kept[b"CInf"]:  # another compiler gives other code for the same source
        assert made == kept


def test_the_source_matches_no_binaries() -> None:
    """Erlang/OTP 29 does not load what older compilers make of that."""
    assert "<<" not in PACKAGE_DIRECTORY.joinpath("heliograph_tap.erl").read_text("utf-8")


@pytest.mark.anyio
@pytest.mark.parametrize("answer", [(Atom("error"), Atom("badfile")), RemoteCallError("no", None)])
async def test_a_node_that_does_not_load_the_code(answer: object) -> None:
    class Old:
        peer = "old@127.0.0.1"

        async def call(self, _module, function, *_arguments):
            if function == "is_loaded":
                return False
            if isinstance(answer, Exception):
                raise answer
            return answer

    with pytest.raises(ObserveError, match="cannot load the observing module"):
        await load_tap(Old())
