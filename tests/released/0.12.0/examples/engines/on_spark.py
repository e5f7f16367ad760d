# SPDX-License-Identifier: Apache-2.0
"""Runs a job on Spark, as one trace.

    heliograph catalog python etl.yaml --output etl_events.py
    heliograph collect -- python on_spark.py

This example needs the `cli` and `otel` extras, and the `pyspark` package.
"""

from pyspark import SparkContext

import heliograph
from etl_events import JOB
from tasks import load
from telemetry import JOB_ENVIRONMENT, JOB_FILES, TracedTask


def load_partition(numbers):
    """Return a list, because a generator would run after `TracedTask` has flushed."""
    return [load(number) for number in numbers]


with SparkContext(appName="etl", pyFiles=JOB_FILES, environment=JOB_ENVIRONMENT) as spark:
    with heliograph.bind(tenant="acme", operator="Grace Hopper"), JOB():
        spark.parallelize(range(20), 20).mapPartitions(TracedTask(load_partition)).collect()
