# SPDX-License-Identifier: Apache-2.0
"""Runs a guide's code blocks, with its simulators, collector and gateway in the background."""

from __future__ import annotations

import re
import shlex
import socket
import subprocess
from pathlib import Path

import pytest

from tests.docs.page_runner import PageRunner
from tests.support.ports import free_port
from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until

ADDRESS = re.compile(r"127\.0\.0\.1:\d+")
PORT_OPTION = re.compile(r" --port (\d+)")
DEFAULT_SIMULATOR_PORT = "1502"
DEFAULT_COLLECTOR_ADDRESS = "127.0.0.1:4318"


def read_sections(first: str, end: str) -> str:
    """Return the gateway's guide from the heading `first` up to the heading `end`."""
    lines = (REPOSITORY / "docs/applications/gateway.md").read_text("utf-8").splitlines()
    return "\n".join(lines[lines.index(first) : lines.index(end)])


class GatewayPageRunner(PageRunner):
    """Runs each long-running command in the background, as if in a separate terminal."""

    def __init__(self, directory: Path, page: str) -> None:
        super().__init__(directory)
        self.addresses = {address: f"127.0.0.1:{free_port()}" for address in ADDRESS.findall(page)}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def __exit__(self, *_: object) -> None:
        for command in reversed(list(self._processes)):
            self._stop(command)

    def write(self, name: str, text: str) -> None:
        text = re.sub(r"(?<=port=)\d+", lambda port: self._actual_port(port[0]), text)
        super().write(name, self.to_actual_addresses(text))

    def edit(self, block: str) -> None:
        super().edit(self.to_actual_addresses(block))

    def run_console_block(self, block: str) -> None:
        command = block.splitlines()[0].removeprefix("$ ")
        if command.startswith("heliograph modbus serve"):
            option = PORT_OPTION.search(command)
            port = self._actual_port(option[1] if option else DEFAULT_SIMULATOR_PORT)
            self.start(f"{PORT_OPTION.sub('', command)} --port {port}")
            self._wait_until_listening(port)
        elif command.startswith("heliograph collect"):
            self.start(f"{command} --http {self.addresses[DEFAULT_COLLECTOR_ADDRESS]}")
        elif command == "heliograph gateway gateway.yaml":
            self._stop(command)
            self.start(command)
        else:
            self._wait_for_documented_output(block)

    def start(self, command: str, **options: object) -> None:
        """Run a command in the background. `options` override the arguments of `Popen`."""
        defaults = {
            "cwd": self.directory,
            "env": self.environment,
            "stdout": subprocess.DEVNULL,
            "stderr": subprocess.DEVNULL,
        }
        self._processes[command] = subprocess.Popen(shlex.split(command), **defaults | options)

    def _actual_port(self, documented_port: str) -> str:
        return self.addresses[f"127.0.0.1:{documented_port}"].rpartition(":")[2]

    def _wait_until_listening(self, port: str) -> None:
        def is_listening() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", int(port))) == 0

        wait_until(is_listening)

    def _wait_for_documented_output(self, block: str) -> None:
        """Repeat a block's commands until the background processes have started and polled."""
        failures = []

        def output_matches() -> bool:
            try:
                PageRunner.run_console_block(self, block)
            except pytest.fail.Exception as failure:
                failures.append(failure)
                return False
            return True

        wait_until(output_matches, interval=0.5, describe=lambda: failures[-1])

    def _stop(self, command: str) -> None:
        process = self._processes.pop(command, None)
        if process is not None:
            process.terminate()
            process.wait()
