# SPDX-License-Identifier: Apache-2.0
"""Follow the gateway's guide up to its deployment, and compare the output that it shows."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.gateway_page_runner import GatewayPageRunner, read_sections
from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT

AUTOMATION = "triggers:"  # the start of a block that only Home Assistant can run


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("first", "end"),
    [("# Modbus gateway", "## Modbus proxy"), ("## Modbus proxy", "## Deployment")],
    ids=["boiler", "inverter"],
)
def test_example_prints_the_documented_output(first: str, end: str, tmp_path: Path) -> None:
    page = read_sections(first, end)
    with GatewayPageRunner(tmp_path, page) as runner:
        for language, block in CODE_BLOCK.findall(page):
            if language == "console":
                runner.run_console_block(block)
            elif language == "diff":
                runner.edit(block)
            elif language not in {"text", "json"} and not block.startswith(AUTOMATION):
                file_name = FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0])
                assert file_name is not None, block
                runner.write(file_name[1], block)
