# SPDX-License-Identifier: Apache-2.0
"""Overlays: sans-I/O state machines that decide which nodes connect to each other."""

import importlib
import sys

# Keep modules that were renamed importable under their old names.
for _old, _new in {"chance": "sampling", "past": "history"}.items():
    globals()[_old] = sys.modules[f"{__name__}.{_old}"] = importlib.import_module(
        f"{__name__}.{_new}"
    )
