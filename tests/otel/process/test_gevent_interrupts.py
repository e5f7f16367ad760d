# SPDX-License-Identifier: Apache-2.0
"""Under gevent, a signal handler can raise in a background thread, which must pass that on."""

import pytest

from tests.support.processes import run_python

PRELUDE = """
from gevent import monkey; monkey.patch_all()
import signal, sys, threading
from opentelemetry import trace
from heliograph import otel
from heliograph._util.forks.threads import BackgroundThread

signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
signum = getattr(signal, sys.argv[1])
"""
THREAD = """
try:
    BackgroundThread(target=signal.raise_signal, args=(signum,)).start()
    threading.Event().wait(20)
except BaseException as interrupt:
    print(type(interrupt).__name__)
"""
EXPORT = """
def interrupt_export(frame, event, _):
    if frame.f_code.co_name == "post" and threading.current_thread().name.endswith("traces"):
        sys.setprofile(None)
        signal.raise_signal(signum)

bridge = otel.configure(sys.argv[2], service_name="shop", auto_instrument=True, delay=0.01)
try:
    sys.setprofile(interrupt_export)
    with trace.get_tracer("shop").start_as_current_span("shop.order"):
        pass
    threading.Event().wait(20)
except BaseException as interrupt:
    with trace.get_tracer("shop").start_as_current_span("shop.cleanup"):
        pass
    print(type(interrupt).__name__, bridge.flush(20).status)
"""

pytestmark = [
    pytest.mark.thorough,
    pytest.mark.parametrize(
        ("signal_name", "error"), [("SIGINT", "KeyboardInterrupt"), ("SIGTERM", "SystemExit")]
    ),
]


def test_background_thread_passes_an_interrupt_to_the_main_greenlet(signal_name, error):
    pytest.importorskip("gevent")

    assert run_python("-c", PRELUDE + THREAD, signal_name).split() == [error]


def test_export_passes_an_interrupt_on_and_continues(collector, signal_name, error):
    pytest.importorskip("gevent")

    output = run_python("-c", PRELUDE + EXPORT, signal_name, collector.endpoint())

    assert output.splitlines()[-1] == f"{error} ok"
    assert sorted(span.name for span in collector.spans) == ["shop.cleanup", "shop.order"]
