# SPDX-License-Identifier: Apache-2.0
"""Compiles the module that observed nodes load.

`python -m tests.beam.compile_tap` writes the result into the package. Use Erlang/OTP 25, because
newer nodes load its output, whereas older nodes reject that of newer compilers.
"""

from __future__ import annotations

import subprocess
import tempfile
from hashlib import sha256
from pathlib import Path

import heliograph.beam

MODULE_NAME = "heliograph_tap"
PACKAGE_DIRECTORY = Path(heliograph.beam.__file__).parent


def compile_tap(erlc: str | Path = "erlc") -> bytes:
    """Compile `heliograph_tap.erl` under a module name that includes a hash of its source."""
    text = PACKAGE_DIRECTORY.joinpath(f"{MODULE_NAME}.erl").read_text("utf-8")
    name = f"{MODULE_NAME}_{sha256(text.encode()).hexdigest()[:8]}"
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory, f"{name}.erl")
        source.write_text(
            text.replace(f"{MODULE_NAME}).", f"{name}).").replace(f"{MODULE_NAME}:", f"{name}:")
        )
        subprocess.run([erlc, "+deterministic", "-o", directory, source], check=True)
        return source.with_suffix(".beam").read_bytes()


if __name__ == "__main__":
    PACKAGE_DIRECTORY.joinpath(f"{MODULE_NAME}.beam").write_bytes(compile_tap())
