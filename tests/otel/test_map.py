# SPDX-License-Identifier: Apache-2.0
"""The map at the top of `heliograph.otel` is complete."""

import re
from pathlib import Path

from heliograph import otel


def test_package_overview_lists_every_module_and_subpackage() -> None:
    file = Path(otel.__file__)
    comments = " ".join(re.findall(r"^#(.*)$", file.read_text("utf-8"), re.MULTILINE))

    folders = {each.parent.name for each in file.parent.glob("*/__init__.py")}
    files = {each.stem for each in file.parent.glob("*.py")} - {"__init__"} | folders
    assert files - set(re.findall(r"\w+", comments)) == set()
