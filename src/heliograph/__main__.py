# SPDX-License-Identifier: Apache-2.0
"""Run the `heliograph` command as `python -m heliograph`."""

from __future__ import annotations

import sys

from heliograph._cli import main

if __name__ == "__main__":
    sys.exit(main())
