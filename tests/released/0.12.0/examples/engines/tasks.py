# SPDX-License-Identifier: Apache-2.0
"""The task that each driver runs in its workers."""

import logging

from etl_events import PARTITION


def load(number):
    """Load one partition."""
    with PARTITION(customer="Ada Lovelace") as span:
        span.measurements["rows"] = 100
        if number == 7:
            logging.getLogger("etl").warning("No consent from ada@shop.example")
