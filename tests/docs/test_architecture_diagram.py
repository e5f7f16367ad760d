# SPDX-License-Identifier: Apache-2.0
"""The architecture diagram agrees with the import contract."""

from __future__ import annotations

import re
from configparser import ConfigParser
from itertools import permutations

from tests.support.processes import REPOSITORY


def read_contract_layers() -> dict[str, int]:
    """Return the layer of each top-level package and module, counted from the top."""
    contracts = ConfigParser()
    contracts.read(REPOSITORY / ".importlinter", encoding="utf-8")
    lines = contracts["importlinter:contract:layers"]["layers"].splitlines()
    return {name: layer for layer, line in enumerate(lines) for name in re.findall(r"\w+", line)}


def read_diagram_rows() -> dict[str, int]:
    """Return the y coordinate of each package's label."""
    diagram = (REPOSITORY / "docs/contributing/architecture.svg").read_text("utf-8")
    labels = re.findall(r'<text class="package" x="\d+" y="(\d+)">([^<]+)<', diagram)
    return {name: int(y) for y, name in labels}


def test_diagram_shows_every_package_and_no_unknown_name():
    layers = read_contract_layers()
    packages = {name for name in layers if (REPOSITORY / "src/heliograph" / name).is_dir()}
    packages.remove("_pyinstaller")  # only a packaging hook

    drawn = set(read_diagram_rows())

    assert packages <= drawn
    assert drawn <= set(layers)


def test_diagram_orders_packages_like_the_contract():
    layers = read_contract_layers()
    rows = read_diagram_rows()

    misplaced = [
        (upper, lower)
        for upper, lower in permutations(rows, 2)
        if rows[upper] < rows[lower] and layers[upper] >= layers[lower]
    ]

    assert misplaced == []
