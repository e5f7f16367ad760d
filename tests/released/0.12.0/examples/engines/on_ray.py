# SPDX-License-Identifier: Apache-2.0
"""Runs a job on Ray, as one trace.

    heliograph catalog python etl.yaml --output etl_events.py
    heliograph collect -- python on_ray.py

This example needs the `cli` and `otel` extras, and the `ray` package.
"""

import ray

import heliograph
from etl_events import JOB
from tasks import load
from telemetry import JOB_ENVIRONMENT, JOB_FILES, TracedTask


@ray.remote
def run(task, *args):
    """Run a task, which is an argument because Ray sends a remote function only once."""
    return task(*args)


ray.init(runtime_env={"py_modules": JOB_FILES, "env_vars": JOB_ENVIRONMENT})
with heliograph.bind(tenant="acme", operator="Grace Hopper"), JOB():
    ray.get([run.remote(TracedTask(load), number) for number in range(20)])
