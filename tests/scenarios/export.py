# SPDX-License-Identifier: Apache-2.0
"""Bridges that start, replace each other and stop, with forks, late catalogs and collector faults.

Every item arrives once or is counted as dropped, counters are exact, and no sensitive value is
exported. The exporter has threads and process-wide state, so a scenario runs on real time in forked
processes. `run` must be called in a dedicated process, and its timeouts assume an idle machine.
"""

from __future__ import annotations

import atexit
import ctypes
import functools
import gc
import gzip
import http.server
import importlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from multiprocessing.connection import wait
from pathlib import Path

from tests.scenarios.export_application import CATALOG_TEMPLATE, FORK, Application
from tests.scenarios.export_ledger import (
    ACCEPT_AND_DISCONNECT,
    COLLECTORS,
    DISCONNECT,
    SLOW,
    Balance,
    Ledger,
)
from tests.scenarios.scenario import Scenario, Step, draw_options, draw_subset

SOURCES = ["shop", "bank", "mailer", "misc", "api", "prom"]
OPTIONAL_ACTIONS = [
    *("shutdown", "instrument", "rejected_configure", "fork", "restart"),
    *("load_catalog", "fault", "flush", "open_span", "rotate_key"),
]
FAULTS = [400, 401, 413, 429, 500, DISCONNECT, ACCEPT_AND_DISCONNECT]
OLD_KEY_RESPONSES = [401, 403, 503, SLOW]
PROCESS_TIMEOUT_S = 120
SLOW_RESPONSE_S = 0.3


def generate(rng):
    settings = draw_options(rng, 0.5, auto=[True])
    settings |= draw_options(
        rng, 0.3, disk_buffer=["live", "time"], multiprocess=[True], delay=[0.01], batch_size=[2]
    )
    settings |= draw_options(rng, 0.15, queue_size=[4], tail_sampling=[True], temporality=["delta"])
    enabled = ["emit", "emit", "emit", "configure", *draw_subset(rng, OPTIONAL_ACTIONS)]
    actions = rng.choices(enabled, k=rng.randint(4, 16))
    if rng.random() < 0.8:
        actions.insert(0, "configure")
    if rng.random() < 0.3:
        actions += ["emit", "rotate_key", "emit"]
    sources = draw_subset(rng, SOURCES)
    return Scenario(*(generate_step(rng, action, sources) for action in actions), **settings)


def generate_step(rng, action, sources):
    options = {}
    match action:
        case "emit":
            options["source"] = rng.choice(sources)
            options |= draw_options(rng, 0.3, count=[6], fail=[True], bind=[True], private=[True])
        case "open_span":
            options = draw_options(rng, 0.7, source=["bank", "misc", "api"])
        case "configure":
            options = draw_options(rng, 0.5, version=[2, 3])
            options |= draw_options(
                rng, 0.25, name=["two", "private"], auto=[True, False], listed=[True], busy=[True]
            )
        case "rotate_key":
            options = draw_options(rng, 0.8, old_key=OLD_KEY_RESPONSES)
            options |= draw_options(rng, 0.3, busy=[True], flush=[True], release=[True])
        case "shutdown":
            options = draw_options(rng, 0.3, name=["two", "sdk", "private"])
        case "fork":
            options = draw_options(rng, 0.6, length=[1, 4], end=["exit", "sigterm"])
        case "load_catalog":
            options = draw_options(rng, 0.5, typed=[True])
        case "fault":
            options = draw_options(rng, 0.8, status=FAULTS, times=[2, 5, 10_000])
    return Step(action, **options)


def run(scenario):
    prepare_process()
    return run_in_children(scenario)


class Fault(ctypes.Structure):
    """How the collectors respond to the next requests. It is in shared memory."""

    _fields_ = (
        ("status", ctypes.c_int),
        ("remaining", ctypes.c_int),
        ("old_key", ctypes.c_int),
        ("old_key_status", ctypes.c_int),
    )


class Collector(http.server.HTTPServer):
    """A collector without threads, so that its process can fork safely."""

    request_queue_size = 64

    def __init__(self, name, ledger, fault):
        super().__init__(("127.0.0.1", 0), RequestHandler)
        self.name = name
        self.ledger = ledger
        self.fault = fault


class RequestHandler(http.server.BaseHTTPRequestHandler):
    timeout = 5

    def do_POST(self):
        size = int(self.headers["content-length"])
        body = self.rfile.read(size)
        if len(body) < size:
            return
        status = 200
        if self.headers["api-key"] == str(self.server.fault.old_key):
            status = self.server.fault.old_key_status
            if status == SLOW:
                time.sleep(SLOW_RESPONSE_S)
                status = 200
        elif self.server.fault.remaining > 0:
            self.server.fault.remaining -= 1
            status = self.server.fault.status
        if status in {200, ACCEPT_AND_DISCONNECT}:
            if self.headers["content-encoding"] == "gzip":
                body = gzip.decompress(body)
            self.server.ledger.add_request(self.server.name, self.path.rpartition("/")[2], body)
        if status not in {DISCONNECT, ACCEPT_AND_DISCONNECT}:
            with suppress(OSError):
                self.send_response_only(status)
                self.send_header("content-length", "0")
                self.end_headers()


def run_in_children(scenario):
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        ledger = Ledger(Path(directory, "ledger"))
        fault = FORK.RawValue(Fault)
        collectors = [stack.enter_context(Collector(name, ledger, fault)) for name in COLLECTORS]
        urls = {server.name: f"http://127.0.0.1:{server.server_port}" for server in collectors}

        def run_application(steps):
            os.setpgid(0, 0)  # so that its children can be killed with it
            os.chdir(directory)
            Application(scenario.settings, ledger, urls, fault).run(steps)

        for steps in split_at_restarts(scenario):
            process = FORK.Process(target=run_application, args=(steps,))
            process.start()
            serve_until_exit(collectors, process)
            if process.exitcode != 0:
                ledger.add_violation("process-hangs-or-crashes", f"exit code {process.exitcode}")
        print(ledger.path.read_text())
        return Balance(ledger, scenario).find_violations()


def split_at_restarts(scenario):
    """Return the steps of each successive process."""
    processes = [[]]
    for step in scenario.steps:
        if step.action == "restart":
            processes.append([Step("configure")])
        else:
            processes[-1].append(step)
    if "disk_buffer" in scenario.settings:
        processes.append([Step("fault", times=0), Step("drain")])
    return processes


def serve_until_exit(collectors, process):
    deadline = time.monotonic() + PROCESS_TIMEOUT_S
    try:
        while process.is_alive() and time.monotonic() < deadline:
            for ready in wait([*collectors, process.sentinel], timeout=1):
                if ready in collectors:
                    ready.handle_request()
    finally:
        if process.is_alive():
            os.killpg(process.pid, signal.SIGKILL)
        process.join()


@functools.cache
def prepare_process():
    """Generate the catalogs and their modules, and import what each child would import again."""
    directory = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, directory)
    for variable in list(os.environ):
        if variable.startswith(("OTEL_", "HELIOGRAPH_")):
            del os.environ[variable]
    for name in ("shop", "bank", "mailer"):
        (directory / f"{name}.yaml").write_text(CATALOG_TEMPLATE.replace("NAME", name))
    generate_module(directory, "bank")
    generate_module(directory, "mailer", "--standalone")
    sys.path.append(str(directory))
    os.environ["HELIOGRAPH_CATALOGS"] = str(directory / "shop.yaml")
    os.environ["XDG_CACHE_HOME"] = str(directory)

    listing = directory / "modules"
    steps = [Step("configure"), Step("emit"), Step("flush"), Step("list_modules", path=listing)]
    warm_up = Scenario(*steps, auto=True, disk_buffer="live", multiprocess=True)
    violations = run_in_children(warm_up)
    assert not violations, violations
    for module in listing.read_text().split():
        with suppress(ImportError):
            importlib.import_module(module)
    gc.freeze()


def generate_module(directory, name, *options):
    command = [sys.executable, "-m", "heliograph", "catalog", "python", f"{name}.yaml", *options]
    command += ["--output", f"{name}_events.py"]
    subprocess.run(command, cwd=directory, check=True, capture_output=True)
