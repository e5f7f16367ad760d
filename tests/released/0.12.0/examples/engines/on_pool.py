# SPDX-License-Identifier: Apache-2.0
"""Runs a job in a process pool, as one trace.

    heliograph catalog python etl.yaml --output etl_events.py
    heliograph collect -- python on_pool.py

This example needs the `cli` and `otel` extras.
"""

from concurrent.futures import ProcessPoolExecutor

import heliograph
from etl_events import JOB
from tasks import load
from telemetry import TracedTask

if __name__ == "__main__":
    with ProcessPoolExecutor(max_workers=2) as pool:
        with heliograph.bind(tenant="acme", operator="Grace Hopper"), JOB():
            list(pool.map(TracedTask(load), range(20)))
