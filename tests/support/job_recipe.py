# SPDX-License-Identifier: Apache-2.0
"""The manual's recipe for workers whose names change, loaded from its page."""

import re

from tests.support.processes import REPOSITORY


def _load_recipe():
    guide = (REPOSITORY / "docs/clustering/membership.md").read_text(encoding="utf-8")
    blocks = re.findall(r"(?s)```python\n(.*?)```", guide)
    [source] = [block for block in blocks if "def submit(" in block]
    namespace = {}
    exec(source, namespace)
    return namespace["submit"], namespace["work"]


submit, work = _load_recipe()
