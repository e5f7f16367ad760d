# SPDX-License-Identifier: Apache-2.0
"""Signals at any moment of a gateway's start and end."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.timeouts import WAIT_TIMEOUT_S

FILE = """\
devices:
  boiler: {address: "tcp://127.0.0.1:9", schema: "heliograph.modboss.sample:Boiler"}
stop_within: 2
"""


def catches(pid: int, number: int) -> bool:
    """Whether a process has a handler for a signal."""
    status = Path(f"/proc/{pid}/status").read_text()
    [caught] = [line.split()[1] for line in status.splitlines() if line.startswith("SigCgt:")]
    return bool(int(caught, 16) >> (number - 1) & 1)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["uvloop", "asyncio"])
def test_a_hangup_during_the_start_and_signals_during_the_end(tmp_path: Path, loop: str) -> None:
    file, log = tmp_path / "gateway.yaml", tmp_path / "log"
    file.write_text(FILE)
    without = "import sys; sys.modules['uvloop'] = None; " if loop == "asyncio" else ""
    code = f"{without}import sys; from heliograph.cli import main; sys.exit(main())"
    with (
        log.open("w") as errors,
        subprocess.Popen([sys.executable, "-c", code, "gateway", file], stderr=errors) as process,
    ):
        until = time.monotonic() + WAIT_TIMEOUT_S
        while not catches(process.pid, signal.SIGHUP):
            assert time.monotonic() < until
        process.send_signal(signal.SIGHUP)  # a second before its loop runs
        while "gateway.reloaded" not in log.read_text():
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < until
            time.sleep(0.05)
        process.send_signal(signal.SIGTERM)
        while process.poll() is None:
            process.send_signal(signal.SIGHUP)
            process.send_signal(signal.SIGTERM)
            time.sleep(0.001)
            assert time.monotonic() < until

    assert process.returncode == 0, log.read_text()
    assert "Traceback" not in log.read_text()
