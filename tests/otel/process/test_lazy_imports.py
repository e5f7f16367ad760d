# SPDX-License-Identifier: Apache-2.0
"""The export doesn't need protobuf, and survives an import that setup couldn't foresee."""

from __future__ import annotations

import signal
import sys

import pytest

from heliograph._util.import_errors import install_hint
from tests.support.exporting import run_script
from tests.support.scripted_collector import RESPONSE_TYPES, Response, serve_otlp_http

pytestmark = pytest.mark.thorough
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs fork and signals")

CONFIGURE = """
import _imp, os, signal, sys, threading
import heliograph
from heliograph import otel

bridge = otel.configure(delay=600, metric_interval=600, exit_timeout=60)

def emit(name):
    with heliograph.span(name):
        pass
"""
# The sender imports requests to evaluate these variables, which still let it connect directly.
LATE_PROXY = """
from heliograph.otel._delivery import http_settings
http_settings.loopback_host = lambda _endpoint: None
os.environ.update(http_proxy="http://127.0.0.1:1", no_proxy="*")
"""
# Starts an export, and continues once the sender is blocked in that import.
PAUSE_IN_IMPORT = f"""{LATE_PROXY}
importing, resume = threading.Event(), threading.Event()

class PausingFinder:
    def find_spec(self, name, path, target=None):
        if name.startswith("requests.") and not importing.is_set():
            importing.set()
            # Python holds its global import lock around finders, and a fork would wait for that.
            _imp.release_lock()
            resume.wait()
            _imp.acquire_lock()

sys.meta_path.insert(0, PausingFinder())
emit("job.before")
threading.Thread(target=bridge.flush, args=(20,), daemon=True).start()
assert importing.wait(20)
"""


@pytest.fixture
def collector():
    """A collector that responds to spans with a warning, which the exporter has to parse."""
    warning = RESPONSE_TYPES["traces"](partial_success={"error_message": "quota is low"})
    bodies = {"traces": warning.SerializeToString()}
    with serve_otlp_http() as server:
        server.choose_response = lambda signal, _request: Response(body=bodies.get(signal, b""))
        yield server


def span_names(collector) -> list[str]:
    return sorted(span.name for span in collector.accepted("traces"))


@pytest.mark.parametrize("auto_instrument", ["false", "true"])
def test_export_does_not_import_protobuf(collector, auto_instrument):
    script = """
emit("job.run")
heliograph.execute("job.done", {"rows": 1})
assert bridge.flush(20)
assert "google.protobuf" not in sys.modules
"""
    completed = run_script(
        CONFIGURE + script,
        export_to=collector,
        HELIOGRAPH_AUTO_INSTRUMENT=auto_instrument,
        OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="*",
    )

    assert {received.signal for received in collector.received} == {"traces", "metrics", "logs"}
    assert "quota is low" in completed.stderr


@posix_only
def test_disk_buffer_does_not_import_protobuf(collector, tmp_path):
    script = """
emit("job.run")
assert bridge.flush(20)
assert "google.protobuf" not in sys.modules
"""
    configure = CONFIGURE.replace("configure(", "configure(disk_buffer=sys.argv[1], ")
    collector.choose_response = lambda _signal, _request: Response(body=b"")

    run_script(configure + script, str(tmp_path / "buffer"), export_to=collector)

    assert span_names(collector) == ["job.run"]


def test_instrument_only_imports_the_result_types_of_the_pipeline(collector):
    script = """
import sys
import heliograph
from heliograph import otel

with otel.instrument() as bridge, heliograph.span("job.run"):
    assert bridge.flush()
    assert not bridge.health().signals
loaded = [name for name in sys.modules if name.startswith("heliograph.otel._delivery.")]
assert loaded == ["heliograph.otel._delivery.health_reports"], loaded
"""
    run_script(script, export_to=collector)


def test_first_export_succeeds_during_interpreter_shutdown(collector) -> None:
    script = """
import atexit

@atexit.register
def emit_at_exit():
    emit("job.cleanup")
"""
    # This handler is registered after heliograph's first one, so it runs before any export.
    completed = run_script(CONFIGURE + script, export_to=collector)

    assert span_names(collector) == ["job.cleanup"]
    assert "Traceback" not in completed.stderr


@posix_only
def test_child_forked_during_the_import_can_export(collector) -> None:
    script = """
from heliograph._util.forks import locks
locks._ACQUIRE_TIMEOUT_S = 20  # the import may take long on a busy machine
os.register_at_fork(before=resume.set)  # runs before heliograph's hooks
if os.fork() == 0:
    emit("job.child")
    os._exit(0 if bridge.flush(20) else 1)
assert os.wait()[1] == 0
"""
    run_script(CONFIGURE + PAUSE_IN_IMPORT + script, export_to=collector)

    assert span_names(collector) == ["job.before", "job.child"]


def test_slow_import_extends_the_exit_deadline(collector) -> None:
    script = """
bridge.exit_timeout = 3
slow_import = threading.Timer(4, resume.set)
slow_import.daemon = True
slow_import.start()
"""
    run_script(CONFIGURE + PAUSE_IN_IMPORT + script, export_to=collector)

    assert span_names(collector) == ["job.before"]


@posix_only
def test_sigterm_during_the_import_still_flushes(collector) -> None:
    script = """
emit("job.during")
signal.raise_signal(signal.SIGTERM)
resume.set()
threading.Event().wait()
"""
    run_script(CONFIGURE + PAUSE_IN_IMPORT + script, export_to=collector, exit_code=-signal.SIGTERM)

    assert span_names(collector) == ["job.before", "job.during"]


def test_failed_import_is_logged_and_retried(collector) -> None:
    script = """
sys.modules["requests"] = None
emit("job.run")
assert not bridge.flush(20)
del sys.modules["requests"]
assert bridge.flush(20)
"""
    completed = run_script(CONFIGURE + LATE_PROXY + script, export_to=collector)

    assert span_names(collector) == ["job.run"]
    assert "can't be imported" in completed.stderr


@pytest.mark.parametrize(
    "module", ["urllib3", "certifi", "google.protobuf", "google.rpc", "opentelemetry.proto"]
)
def test_configure_reports_a_missing_package(collector, module: str) -> None:
    hide = "import sys; sys.modules[sys.argv[1]] = None"

    completed = run_script(hide + CONFIGURE, module, export_to=collector, exit_code=1)

    assert f"No module named {module!r}" in completed.stderr
    assert install_hint("otel") in completed.stderr


@pytest.mark.parametrize(
    ("name", "value"),
    [("endpoint", "ftp://127.0.0.1"), ("compression", "zip"), ("certificate_file", "missing.pem")],
)
def test_configure_reports_an_invalid_setting(name: str, value: str) -> None:
    script = f"""
from heliograph import otel
otel.configure(**{{"endpoint": "https://127.0.0.1:1", {name!r}: {value!r}}})
"""
    completed = run_script(script, exit_code=1)

    assert "ConfigurationError" in completed.stderr
    assert value in completed.stderr
