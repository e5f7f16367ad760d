# SPDX-License-Identifier: Apache-2.0
"""Signals that arrive while a gateway starts or shuts down."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.ports import free_port
from tests.support.waiting import wait_until

FILE = """\
devices:
  boiler: {address: "tcp://127.0.0.1:PORT", schema: "heliograph.modboss.sample:Boiler"}
shutdown_timeout: 2
"""


def has_handler(pid: int, number: int) -> bool:
    """Return whether a process has a handler for a signal."""
    status = Path(f"/proc/{pid}/status").read_text()
    [caught] = [line.split()[1] for line in status.splitlines() if line.startswith("SigCgt:")]
    return bool(int(caught, 16) >> (number - 1) & 1)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["uvloop", "asyncio"])
def test_signals_during_startup_and_shutdown_do_not_crash_the_gateway(
    tmp_path: Path, loop: str
) -> None:
    file, log = tmp_path / "gateway.yaml", tmp_path / "log"
    file.write_text(FILE.replace("PORT", str(free_port())))
    prelude = "import sys; sys.modules['uvloop'] = None; " if loop == "asyncio" else ""
    code = f"{prelude}import sys; from heliograph._cli import main; sys.exit(main())"
    with (
        log.open("w") as errors,
        subprocess.Popen([sys.executable, "-c", code, "gateway", file], stderr=errors) as process,
    ):
        wait_until(lambda: has_handler(process.pid, signal.SIGHUP), interval=0, process=process)
        process.send_signal(signal.SIGHUP)  # before the event loop is running
        wait_until(
            lambda: "gateway.reloaded" in log.read_text(), process=process, describe=log.read_text
        )

        def signal_again() -> bool:
            process.send_signal(signal.SIGHUP)
            process.send_signal(signal.SIGTERM)
            return process.poll() is not None

        process.send_signal(signal.SIGTERM)
        wait_until(signal_again, interval=0.001)

    assert process.returncode == 0, log.read_text()
    assert "Traceback" not in log.read_text()
