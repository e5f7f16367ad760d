# SPDX-License-Identifier: Apache-2.0
"""The backends guide agrees with the configurations that `tests/examples` runs."""

import re

import pytest
import yaml

from tests.docs.page_runner import FILE_NAME_COMMENT, read_blocks
from tests.support.processes import EXAMPLES

PAGE = "production/backends.md"
SHIPPED = EXAMPLES / "observability/collector"


def test_page_shows_the_shipped_files():
    shown = {
        FILE_NAME_COMMENT.match(block)[1]: yaml.safe_load(block)
        for block in read_blocks(PAGE, "yaml")
    }
    del shown["prometheus.yaml"]  # the setup without a Collector

    assert shown == {
        path.name: yaml.safe_load(path.read_text("utf-8")) for path in SHIPPED.glob("*-push.yaml")
    }


@pytest.mark.parametrize("name", ["prometheus-push.yaml", "prometheus-scrape.yaml"])
def test_command_has_the_flags_that_the_file_asks_for(name):
    [command] = [block for block in read_blocks(PAGE, "sh") if f"--config.file={name}" in block]
    header = (SHIPPED / name).read_text("utf-8").partition("\n")[0]

    assert set() < set(re.findall(r"--[\w.=-]*\w", header)) <= set(command.split())
