# SPDX-License-Identifier: Apache-2.0
"""Runs a job with joblib, as one trace.

    heliograph catalog python etl.yaml --output etl_events.py
    heliograph collect -- python on_joblib.py

This example needs the `cli` and `otel` extras, and the `joblib` package.
"""

from joblib import Parallel, delayed

import heliograph
from etl_events import JOB
from tasks import load
from telemetry import TracedTask

with heliograph.bind(tenant="acme", operator="Grace Hopper"), JOB():
    # Wrap the function outside the generator, which another thread may consume.
    task = delayed(TracedTask(load))
    Parallel(n_jobs=2)(task(number) for number in range(20))
