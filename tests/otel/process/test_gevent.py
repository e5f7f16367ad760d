# SPDX-License-Identifier: Apache-2.0
"""Export over HTTPS from a gunicorn worker that gevent patches after `configure`."""

from __future__ import annotations

import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING, NamedTuple

import pytest
import trustme

from heliograph.otel._process.lazy_imports import import_lock
from tests.support.exporting import run_script, running_app
from tests.support.waiting import wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.scripted_collector import ScriptedCollector

SHOP = """
import os
import heliograph
from heliograph import otel

bridge = otel.configure(delay=0.1, exit_timeout=20)
if os.environ["MASTER_EXPORTS"] == "True":
    with heliograph.span("shop.preload"):
        pass
    assert bridge.flush(20)

def app(environ, start_response):
    with heliograph.span("shop.order"):
        start_response("200 OK", [])
        return [b"sold"]
"""


class HttpsCollector(NamedTuple):
    url: str
    ca_file: Path
    bodies: list[bytes]


@pytest.fixture
def https_collector(tmp_path: Path) -> Iterator[HttpsCollector]:
    bodies: list[bytes] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if self.path == "/v1/traces":
                bodies.append(body)
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

    authority = trustme.CA()
    ca_file = tmp_path / "ca.pem"
    authority.cert_pem.write_to_path(ca_file)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield HttpsCollector(f"https://127.0.0.1:{server.server_port}", ca_file, bodies)
        server.shutdown()
        thread.join()


@pytest.mark.thorough
@pytest.mark.parametrize("master_exports", [False, True])
def test_preloaded_gevent_worker_exports_over_https_and_exits_cleanly(
    https_collector: HttpsCollector, tmp_path: Path, master_exports: bool
) -> None:
    (tmp_path / "shop.py").write_text(SHOP, encoding="utf-8")

    with running_app(
        "gunicorn shop:app -b 127.0.0.1:{port} -k gevent --preload",
        cwd=tmp_path,
        export_to=https_collector.url,
        OTEL_EXPORTER_OTLP_CERTIFICATE=str(https_collector.ca_file),
        MASTER_EXPORTS=str(master_exports),
    ) as app:
        app.request("/")
        wait_until(lambda: b"shop.order" in b"".join(https_collector.bodies))
        app.request("/")
        assert app.stop() == 0
        output = app.output()

    assert b"".join(https_collector.bodies).count(b"shop.order") == 2
    assert "Traceback" not in output
    assert "dropped" not in output


PATCHED_BEFORE_CONFIGURE = """
import urllib3
from gevent import monkey
monkey.patch_all()

import heliograph
from heliograph import otel

bridge = otel.configure()
with heliograph.span("shop.order"):
    pass
assert bridge.flush(20)
"""


@pytest.mark.thorough
def test_https_export_works_if_urllib3_was_imported_before_the_patch(
    https_collector: HttpsCollector, tmp_path: Path
) -> None:
    run_script(
        PATCHED_BEFORE_CONFIGURE,
        cwd=tmp_path,
        export_to=https_collector.url,
        OTEL_EXPORTER_OTLP_CERTIFICATE=str(https_collector.ca_file),
    )

    assert b"shop.order" in b"".join(https_collector.bodies)


@pytest.mark.thorough
def test_configure_does_not_import_urllib3_if_eventlet_is_installed(
    receiver: ScriptedCollector, tmp_path: Path
) -> None:
    script = """
import sys
from heliograph import otel

bridge = otel.configure()
assert "urllib3" not in sys.modules
assert bridge.flush(20)
"""
    (tmp_path / "eventlet.py").touch()

    run_script(script, cwd=tmp_path, export_to=receiver)

    assert receiver.accepted("metrics")


@pytest.mark.thorough
def test_configure_imports_urllib3_if_eventlet_has_patched_already(
    receiver: ScriptedCollector, tmp_path: Path
) -> None:
    script = """
import sys
import eventlet.patcher
from heliograph import otel

otel.configure(exit_timeout=0)
assert "urllib3" in sys.modules
"""
    (tmp_path / "eventlet").mkdir()
    (tmp_path / "eventlet" / "__init__.py").touch()
    (tmp_path / "eventlet" / "patcher.py").write_text("is_monkey_patched = {'socket'}.__contains__")

    run_script(script, cwd=tmp_path, export_to=receiver)


def test_import_lock_is_hidden_from_eventlets_search_for_locks() -> None:
    # eventlet replaces instances of this class, and follows attributes only through `vars`.
    assert not isinstance(import_lock, type(threading.RLock()))
    assert not hasattr(import_lock, "__dict__")


INJECTED_CONTEXT = """
import ssl, sys
import certifi, urllib3
import heliograph
from heliograph import otel

class FileOnlyContext(ssl.SSLContext):
    def load_verify_locations(self, cafile=None, capath=None, cadata=None):
        super().load_verify_locations(cafile, capath)

certifi.where = lambda: sys.argv[1]
bridge = otel.configure()
# This is what `urllib3.contrib.pyopenssl.inject_into_urllib3` does.
urllib3.util.ssl_.SSLContext = FileOnlyContext
urllib3.util.IS_PYOPENSSL = True
with heliograph.span("shop.order"):
    pass
assert bridge.flush(20)
"""


@pytest.mark.thorough
def test_https_export_works_if_pyopenssl_is_injected(https_collector: HttpsCollector) -> None:
    run_script(
        INJECTED_CONTEXT,
        https_collector.ca_file,
        cwd=https_collector.ca_file.parent,
        export_to=https_collector.url,
        REQUESTS_CA_BUNDLE="",
        CURL_CA_BUNDLE="",
    )

    assert b"shop.order" in b"".join(https_collector.bodies)


DELETED_BUNDLE = """
import os, sys
import certifi
import heliograph
from heliograph import otel

certifi.where = lambda: sys.argv[1]
bridge = otel.configure()
os.remove(sys.argv[1])
with heliograph.span("shop.order"):
    pass
assert bridge.flush(20)
"""


@pytest.mark.thorough
@pytest.mark.parametrize("provider", ["", "cloud"])
def test_https_export_needs_no_file_of_the_installation(
    https_collector: HttpsCollector, provider: str
) -> None:
    bundle = https_collector.ca_file
    metadata = bundle.with_name("cloud_auth-1.dist-info")
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: cloud-auth\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text(
        "[opentelemetry_otlp_credential_provider]\ncloud = requests:Session\n"
    )
    bundle.write_bytes("# Főtanúsítvány\n".encode() + bundle.read_bytes())

    run_script(
        DELETED_BUNDLE,
        bundle,
        cwd=bundle.parent,
        export_to=https_collector.url,
        REQUESTS_CA_BUNDLE="",
        CURL_CA_BUNDLE="",
        OTEL_PYTHON_EXPORTER_OTLP_HTTP_CREDENTIAL_PROVIDER=provider,
    )

    assert b"shop.order" in b"".join(https_collector.bodies)


SLOW_IMPORT_CONFIG = """
import os, sys, threading, time

def post_fork(server, worker):
    import heliograph
    from heliograph.otel._delivery import http_settings

    # The sender imports requests to evaluate these variables, which still let it connect directly.
    http_settings.loopback_host = lambda _endpoint: None
    os.environ.update(https_proxy="http://127.0.0.1:1", no_proxy="*")

    is_importing = threading.Event()

    def delay_requests(event, arguments):
        if event == "exec" and arguments[0].co_filename.endswith("/requests/__init__.py"):
            is_importing.set()
            time.sleep(1)

    sys.addaudithook(delay_requests)
    with heliograph.span("shop.boot"):
        pass
    is_importing.wait()
"""


@pytest.mark.thorough
def test_gevent_worker_that_patches_during_its_first_export_keeps_exporting(
    https_collector: HttpsCollector, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(SHOP, encoding="utf-8")
    (tmp_path / "gunicorn.conf.py").write_text(SLOW_IMPORT_CONFIG, encoding="utf-8")

    with running_app(
        "gunicorn shop:app -b 127.0.0.1:{port} -k gevent --preload",
        cwd=tmp_path,
        export_to=https_collector.url,
        OTEL_EXPORTER_OTLP_CERTIFICATE=str(https_collector.ca_file),
        MASTER_EXPORTS="False",
    ) as app:
        app.request("/")
        assert app.stop() == 0

    assert b"".join(https_collector.bodies).count(b"shop.order") == 1


HTTPS_CLIENT_SHOP = """
import os
from heliograph import otel

otel.configure(delay=600, metric_interval=600)

def app(environ, start_response):
    import requests

    response = requests.post(os.environ["PAYMENTS_URL"], b"order")
    start_response("200 OK", [])
    return [b"paid" if response.ok else b"declined"]
"""


@pytest.mark.thorough
def test_preloaded_gevent_worker_can_make_its_own_https_requests(
    https_collector: HttpsCollector, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(HTTPS_CLIENT_SHOP, encoding="utf-8")

    with running_app(
        "gunicorn shop:app -b 127.0.0.1:{port} -k gevent --preload",
        cwd=tmp_path,
        export_to=https_collector.url,
        PAYMENTS_URL=https_collector.url,
        REQUESTS_CA_BUNDLE=str(https_collector.ca_file),
    ) as app:
        assert "paid" in str(app.request("/"))
        assert "MonkeyPatchWarning" not in app.output()


PROMETHEUS_SHOP = """
import threading
import prometheus_client
from heliograph import otel, web

class ThreadCollector:
    def collect(self):
        name = threading.current_thread().name
        yield prometheus_client.metrics_core.InfoMetricFamily("thread", "", {"name": name})

otel.configure("none", auto_instrument=True)
prometheus_client.REGISTRY.register(ThreadCollector())
app = web.wsgi()
"""


@pytest.mark.thorough
def test_preloaded_gevent_worker_runs_collectors_in_the_calling_thread(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROMETHEUS_SHOP, encoding="utf-8")

    with running_app(
        "gunicorn shop:app -b 127.0.0.1:{port} -k gevent --preload", cwd=tmp_path
    ) as app:
        page = str(app.request("/metrics"))

    assert "thread_info" in page
    assert "heliograph-prometheus-reader" not in page


RECONFIGURING_SHOP = """
import heliograph
from heliograph import otel

bridge = otel.configure(exit_timeout=20)

def app(environ, start_response):
    heliograph.execute("shop.order")
    if environ["PATH_INFO"] == "/restart":
        bridge.shutdown(20)
    otel.configure(exit_timeout=20, delay=600)
    heliograph.execute("shop.order")
    start_response("200 OK", [])
    return [b"sold"]
"""


@pytest.mark.thorough
@pytest.mark.parametrize("path", ["/replace", "/restart"])
def test_preloaded_gevent_worker_can_configure_again(
    receiver: ScriptedCollector, tmp_path: Path, path: str
) -> None:
    (tmp_path / "shop.py").write_text(RECONFIGURING_SHOP, encoding="utf-8")

    with running_app(
        "gunicorn shop:app -b 127.0.0.1:{port} -k gevent --preload",
        cwd=tmp_path,
        export_to=receiver,
    ) as app:
        app.request(path)
        assert app.stop() == 0
        assert "Traceback" not in app.output()

    assert len(receiver.accepted("logs")) == 2
