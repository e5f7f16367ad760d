# SPDX-License-Identifier: Apache-2.0
"""A service that uses prometheus_client, and runs the commands that it reads from stdin.

Each line is a function's name and its integer arguments. The result is printed as a line of JSON.
"""

import json
import os
import sys

from heliograph import otel
from heliograph.web._metrics_endpoint import show_metrics
from heliograph.web._routes import WebRequest

otel.configure("none", service_name="shop", auto_instrument=True)

from prometheus_client import (  # noqa: E402 - as usual in Django, where wsgi.py configures
    REGISTRY,
    CollectorRegistry,
    Counter,
    Enum,
    Gauge,
    Histogram,
    Info,
    Summary,
    exposition,
    multiprocess,
    openmetrics,
)

MULTIPROCESS_MODES = (
    "all",
    "liveall",
    "min",
    "livemin",
    "max",
    "livemax",
    "sum",
    "livesum",
    "mostrecent",
)
ORDERS = Counter("shop_orders", "Orders\nplaced", ["country"])
IDLE = Counter("shop_idle", "Never used")
RATE = Gauge("shop:sales:rate5m", "A name of a recording rule", multiprocess_mode="livesum")
GAUGES = [
    Gauge(f"shop_{mode}", mode, ["kind"], multiprocess_mode=mode) for mode in MULTIPROCESS_MODES
]
DURATION = Histogram("shop_seconds", "Time", ["country"], buckets=(0.1, 1, 2.5))
UNUSED = Histogram("shop_unused_seconds", "Never used")
SIZE = Summary("shop_size_bytes", "Size")
PRIVATE_ORDERS = Counter("shop_orders", "Of another registry", ["country"], registry=None)


def work(number):
    """Update each type of metric, with values that depend on `number`."""
    ORDERS.labels("de").inc()
    ORDERS.labels(country='a "b"\\').inc(0.5 * number)
    ORDERS.labels("fr")
    RATE.set(5)
    RATE.dec(number)
    for gauge in GAUGES:
        gauge.labels("x").set(number)
    for amount in (-2, 0.05, number, 7):
        DURATION.labels("de").observe(amount)
    with SIZE.time():
        pass
    SIZE.observe(number)


def count_in_private_registry():
    """Increment a counter that has the name of `ORDERS` but must not be exported."""
    PRIVATE_ORDERS.labels("de").inc(100)


def use_single_process_features():
    """Use the features that prometheus_client's multiprocess mode doesn't support."""
    Info("shop_build", "Build").info({"version": "4.2"})
    Enum("shop_state", "State", states=["open", "closed"]).state("closed")
    Gauge("shop_asked", "Asked").set_function(lambda: 12)
    Counter("shop_seen", "Seen").inc(2, exemplar={"trace_id": "ab", "span_id": "c"})
    ORDERS.remove("fr")


def scrape_heliograph(accept):
    """Return the body of heliograph's /metrics for this Accept header."""
    return show_metrics(WebRequest("GET", "", headers={"accept": accept})).body.decode()


def scrape():
    """Return heliograph's and prometheus_client's output, as plain text and as OpenMetrics."""
    registry = REGISTRY
    if "PROMETHEUS_MULTIPROC_DIR" in os.environ:
        registry = CollectorRegistry()
        multiprocess.MultiProcessCollector(registry)
    return [
        scrape_heliograph("text/plain"),
        exposition.generate_latest(registry).decode(),
        scrape_heliograph("application/openmetrics-text"),
        # As for Prometheus 3. For Prometheus 2, only the series of `a:b` would be renamed `a_b`.
        openmetrics.exposition.generate_latest(registry, "allow-utf-8").decode(),
    ]


COMMANDS = {
    function.__name__: function
    for function in (work, count_in_private_registry, use_single_process_features, scrape)
}

for line in sys.stdin:
    command, *numbers = line.split()
    result = COMMANDS[command](*map(int, numbers))
    print(json.dumps(result), flush=True)
