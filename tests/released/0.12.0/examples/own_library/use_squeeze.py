# SPDX-License-Identifier: Apache-2.0
"""Use an instrumented library: squeeze.py emits events, and squeeze.yaml describes them.

This application prints the events, and exports them as spans, metrics and log events. Requires the
`cli` and `otel` extras.

    heliograph collect -- python use_squeeze.py
"""

from __future__ import annotations

from pathlib import Path

from heliograph import otel
from heliograph.catalog import load
from heliograph.handlers import Console
from squeeze import squeeze

catalog = load(Path(__file__).with_name("squeeze.yaml"), "modboss", "partisan", "heliograph")
catalog.attach("console", "squeeze.**", Console(catalog=catalog))

with otel.configure(service_name="squeezer", catalogs=catalog):
    squeeze("letter.txt", b"Dear Sir or Madam, " * 100)
    squeeze("key.bin", bytes(range(64)))
