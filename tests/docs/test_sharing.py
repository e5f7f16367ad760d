# SPDX-License-Identifier: Apache-2.0
"""Run the Modbus proxy page, with its simulator and gateway in the background."""

from __future__ import annotations

import re
import shlex
import subprocess

import pytest

from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT, PageRunner
from tests.support.ports import free_port
from tests.support.processes import REPOSITORY
from tests.support.waiting import wait_until

ADDRESS = re.compile(r"127\.0\.0\.1:\d+")


class Site(PageRunner):
    """Has a simulated device and a gateway, each in a terminal of its own."""

    def __init__(self, directory):
        super().__init__(directory)
        self.gateway = None

    def write(self, name, text):
        for said in ADDRESS.findall(text):
            self.addresses.setdefault(said, f"127.0.0.1:{free_port()}")
        for said, real in self.addresses.items():
            text = text.replace(said, real)
            text = text.replace(f"port={said[10:]}", f"port={real[10:]}")
        super().write(name, text)

    def edit(self, block):
        block = self.to_actual_addresses(block)
        super().edit(block)
        path = self.directory / "gateway.yaml"
        for said in ADDRESS.findall(block):
            if said not in self.addresses.values():
                real = self.addresses[said] = f"127.0.0.1:{free_port()}"
                path.write_text(path.read_text().replace(said, real))

    def run_console_block(self, block):
        command = block.splitlines()[0].removeprefix("$ ")
        if command.startswith("heliograph modbus serve"):
            _, _, port = self.addresses["127.0.0.1:1502"].partition(":")
            self.simulator = self.start(f"{command} --port {port}")
        elif command == "heliograph gateway gateway.yaml":
            self.end()
            self.gateway = self.start(command)
        else:
            self.wait_for_documented_output(block)

    def wait_for_documented_output(self, block):
        """Repeat a block's commands until the background processes have started and polled."""
        failures = []

        def output_matches():
            try:
                PageRunner.run_console_block(self, block)
            except pytest.fail.Exception as failure:
                failures.append(failure)
                return False
            return True

        wait_until(output_matches, interval=0.5, describe=lambda: failures[-1])

    def start(self, command):
        return subprocess.Popen(
            shlex.split(command),
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def end(self):
        if self.gateway is not None:
            self.gateway.terminate()
            self.gateway.wait()

    def __exit__(self, *exc):
        self.end()
        super().__exit__(*exc)


@pytest.mark.thorough
def test_the_page_about_sharing_a_device_does_what_it_says(tmp_path):
    text = (REPOSITORY / "docs/applications/modbus-proxy.md").read_text(encoding="utf-8")
    with Site(tmp_path) as site:
        for language, block in CODE_BLOCK.findall(text):
            if language == "console":
                site.run_console_block(block)
            elif language == "diff":
                site.edit(block)
            else:
                site.write(FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0])[1], block)
