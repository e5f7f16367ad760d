# SPDX-License-Identifier: Apache-2.0
"""Follow the gateway's guides, and compare the output that they show."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.gateway_page_runner import GatewayPageRunner
from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT
from tests.support.processes import REPOSITORY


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
