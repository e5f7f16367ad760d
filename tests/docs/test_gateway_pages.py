# SPDX-License-Identifier: Apache-2.0
"""Follow the gateway's guides, with their simulators, collector and gateway in the background."""

from __future__ import annotations

import re
import shlex
import socket
import subprocess
from pathlib import Path

import pytest

from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner
from tests.support.ports import free_port
from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until

ADDRESS = re.compile(r"127\.0\.0\.1:\d+")
PORT_OPTION = re.compile(r" --port (\d+)")
DEFAULT_SIMULATOR_PORT = "1502"
DEFAULT_COLLECTOR_ADDRESS = "127.0.0.1:4318"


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
            self._start(f"{PORT_OPTION.sub('', command)} --port {port}")
            self._wait_until_listening(port)
        elif command.startswith("heliograph collect"):
            self._start(f"{command} --http {self.addresses[DEFAULT_COLLECTOR_ADDRESS]}")
        elif command == "heliograph gateway gateway.yaml":
            self._stop(command)
            self._start(command)
        else:
            self._wait_for_documented_output(block)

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

    def _start(self, command: str) -> None:
        self._processes[command] = subprocess.Popen(
            shlex.split(command),
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def _stop(self, command: str) -> None:
        process = self._processes.pop(command, None)
        if process is not None:
            process.terminate()
            process.wait()


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["gateway.md", "modbus-proxy.md"])
def test_page_prints_the_documented_output(name: str, tmp_path: Path) -> None:
    page = (REPOSITORY / "docs" / "applications" / name).read_text(encoding="utf-8")
    with GatewayPageRunner(tmp_path, page) as runner:
        for language, block in CODE_BLOCK.findall(page):
            if language == "console":
                runner.run_console_block(block)
            elif language == "diff":
                runner.edit(block)
            elif language != "text":
                file_name = FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0])
                assert file_name is not None, block
                runner.write(file_name[1], block)
