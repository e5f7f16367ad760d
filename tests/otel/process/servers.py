# SPDX-License-Identifier: Apache-2.0
"""The servers that run the shops in this directory, and what a collector receives from them."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from tests.support.exporting import Collector, RunningApp, running_app
from tests.support.omitted_packages import require_module
from tests.support.scripted_collector import ScriptedCollector

REQUEST_COUNT = int(os.environ.get("HELIOGRAPH_REQUESTS", "8"))
"""How many requests each server gets. The manual reports a run with 1,000."""

_UVICORN = "uvicorn shop:asgi --port {port}"
_GUNICORN = "gunicorn shop:wsgi -b 127.0.0.1:{port} -w 2 -c python:gunicorn_config"
_UWSGI = (
    "uwsgi --http-socket 127.0.0.1:{port} --module shop:wsgi --master -p 2 --die-on-term"
    " --hook-accepting print:worker-is-ready"
)


class Server(NamedTuple):
    """A way to serve `shop.py`."""

    command: str
    asgi_workers: int = 0
    """The number of ASGI workers, each of which sells one more order when it shuts down."""

    def wait_for_workers(self, app: RunningApp) -> None:
        """Wait until all workers are ready, because one that is still starting misses SIGTERM.

        The server would then wait up to a minute before it kills that worker.
        """
        if self.asgi_workers:
            app.wait_for_output("Application startup complete", self.asgi_workers)
        else:
            app.wait_for_output("worker-is-ready", 2)


SERVERS = {
    "uvicorn": Server(_UVICORN, asgi_workers=1),
    "uvicorn, two workers": Server(f"{_UVICORN} --workers 2", asgi_workers=2),
    "uvicorn, two workers, interrupted": Server(f"{_UVICORN} --workers 2", asgi_workers=2),
    "gunicorn": Server(_GUNICORN),
    "gunicorn, preloaded": Server(f"{_GUNICORN} --preload"),
    "gunicorn with gevent": Server(f"{_GUNICORN} -k gevent"),
    "gunicorn with gevent, preloaded": Server(f"{_GUNICORN} -k gevent --preload"),
    "gunicorn with uvicorn, interrupted": Server(
        "gunicorn shop:asgi -b 127.0.0.1:{port} -w 2 -k uvicorn.workers.UvicornWorker",
        asgi_workers=2,
    ),
    "uWSGI": Server(f"{_UWSGI} --py-call-uwsgi-fork-hooks"),
}


def shop_variables(collector: Collector) -> dict[str, str]:
    """Return the environment variables with which a shop is importable and exports to `collector`.

    The shops pass the endpoint to `configure`, so spawned children only get it from heliograph.
    """
    return {"COLLECTOR": collector.endpoint(), "PYTHONPATH": str(Path(__file__).parent)}


def running_shop(
    command: str | Sequence[str], collector: Collector, directory: Path, **variables: str
) -> AbstractContextManager[RunningApp]:
    """Like `running_app`, for a shop. `directory` is its working and its home directory."""
    if isinstance(command, str) and command.startswith("uwsgi"):
        require_module("pyuwsgi")
    return running_app(
        command, cwd=directory, HOME=str(directory), **shop_variables(collector), **variables
    )


class Counts(NamedTuple):
    """How many spans and log records have arrived, and the total of the metric `shop.orders`."""

    spans: int
    logs: int
    orders: int


def count_received(receiver: ScriptedCollector) -> Counts:
    """Count what `receiver` has accepted from all of a shop's processes.

    It asserts that no item has arrived twice, so that a duplicate can't make up for a loss.
    """
    # A process that shuts down slowly exports several times, so use the latest total of each.
    totals = {
        point.start_time_unix_nano: point.as_int
        for metric in receiver.accepted("metrics")
        if metric.name == "shop.orders"
        for point in metric.sum.data_points
    }
    spans = receiver.accepted("traces")
    logs = receiver.accepted("logs")
    assert len({span.span_id for span in spans}) == len(spans)
    assert len({log.SerializeToString() for log in logs}) == len(logs)
    return Counts(len(spans), len(logs), sum(totals.values()))
