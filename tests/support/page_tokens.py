# SPDX-License-Identifier: Apache-2.0
"""Follows the message in which a page names the file of its generated token."""

from __future__ import annotations

import re
from pathlib import Path


def read_token(log: str) -> str:
    """Return the token from the first file that `log` names."""
    match = re.search(r"its token is in (.+)", log)
    assert match is not None, log
    return Path(match[1]).read_text("ascii").strip()


def read_link(log: str) -> str:
    """Return the link, including the token, to the page of the command that wrote `log`."""
    match = re.search(r"The page is at (\S+)", log)
    assert match is not None, log
    return f"{match[1]}{read_token(log)}/"
