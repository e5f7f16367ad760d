# SPDX-License-Identifier: Apache-2.0
"""Runs a job on Dask, as one trace.

    heliograph catalog python etl.yaml --output etl_events.py
    heliograph collect -- python on_dask.py

This example needs the `cli` and `otel` extras, and the `distributed` package.
"""

from distributed import Client

import heliograph
from etl_events import JOB
from tasks import load
from telemetry import JOB_FILES, TracedTask

if __name__ == "__main__":
    with Client() as client:
        if client.cluster is None:  # a local cluster would reload the driver's own modules
            for file in JOB_FILES:
                client.upload_file(file)
        with heliograph.bind(tenant="acme", operator="Grace Hopper"), JOB():
            client.gather(client.map(TracedTask(load), range(20), key="load", pure=False))
