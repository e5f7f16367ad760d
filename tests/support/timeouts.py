# SPDX-License-Identifier: Apache-2.0
"""How long tests wait for something that should happen."""

from __future__ import annotations

import os

WAIT_TIMEOUT_S = float(os.environ.get("HELIOGRAPH_TEST_TIMEOUT", "20"))
"""Only a failing test waits this long. Raise it on a slow or busy machine, as CI does."""
