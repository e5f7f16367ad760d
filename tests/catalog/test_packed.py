# SPDX-License-Identifier: Apache-2.0
"""Programs that PyInstaller has packed."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.processes import run_process

PROGRAM = """
import heliograph
from heliograph import otel
from heliograph.catalog import load

otel.configure("none")
headers, seen = {}, []
with heliograph.span("modboss.read"):
    heliograph.propagator().inject(headers)
heliograph.on("shop.order.placed")(lambda *event: seen.append(event))
heliograph.execute("shop.order.placed", {"count": 1})
print(len(seen), "modboss.read" in load("modboss").spans, *headers)
"""

# PyInstaller follows heliograph's optional imports into whatever is installed. An application like
# this one wouldn't have these libraries, and analyzing them takes most of the time.
UNUSED_LIBRARIES = ("django", "docutils", "flask", "numpy", "pygments", "redis", "werkzeug")
SHARED_LIBRARY = Path(*sysconfig.get_config_vars("LIBDIR", "INSTSONAME"))


@pytest.mark.slow
@pytest.mark.skipif(
    not SHARED_LIBRARY.exists(), reason="PyInstaller needs libpython, which this Python lacks"
)
def test_a_packed_program_finds_its_catalogs_and_exports(tmp_path):
    (tmp_path / "app.py").write_text(PROGRAM, "utf-8")
    pack = [sys.executable, "-m", "PyInstaller", "--onedir", "--log-level", "ERROR", "app.py"]
    pack += [f"--exclude-module={name}" for name in UNUSED_LIBRARIES]
    subprocess.run(pack, check=True, cwd=tmp_path)

    found = run_process(tmp_path / "dist" / "app" / "app")

    assert (found.stdout, found.stderr) == ("1 True traceparent\n", "")
