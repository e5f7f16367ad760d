# SPDX-License-Identifier: Apache-2.0
"""Under gevent, a signal handler can raise in a background thread, or in the middle of a lock."""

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

EMISSION = """
import gevent, itertools, heliograph
from heliograph import metrics

def emit(country):
    with heliograph.Span("till.checkout")():
        heliograph.execute("till.sale", {}, {"country": country})

def is_interrupted_at(position):
    calls = itertools.count()
    # Python runs signal handlers when a function starts.
    def interrupt(_frame, event, _):
        if event == "call" and next(calls) == position:
            signal.raise_signal(signum)
    try:
        sys.setprofile(interrupt)
        emit(f"country-{position}")
        sys.setprofile(None)
    except KeyboardInterrupt:
        return True
    return False

sales = metrics.counter("till.sales", event="till.sale", tags=["country"])
otel.configure(
    "none",
    metrics=[sales],
    signals=["traces", "metrics"],
    undeclared="export",
    multiprocess_dir=sys.argv[2],
    tail_sampling=otel.TailSampling(sample_ratio=0.5),
)
emit("de")
position = 0
while is_interrupted_at(position):
    gevent.spawn(emit, f"other-{position}").get(timeout=20)
    position += 1
print(position)
"""

pytestmark = pytest.mark.thorough
for_each_signal = pytest.mark.parametrize(
    ("signal_name", "error"), [("SIGINT", "KeyboardInterrupt"), ("SIGTERM", "SystemExit")]
)


@for_each_signal
def test_background_thread_passes_an_interrupt_to_the_main_greenlet(signal_name, error):
    pytest.importorskip("gevent")

    assert run_python("-c", PRELUDE + THREAD, signal_name).split() == [error]


@for_each_signal
def test_export_passes_an_interrupt_on_and_continues(collector, signal_name, error):
    pytest.importorskip("gevent")

    output = run_python("-c", PRELUDE + EXPORT, signal_name, collector.endpoint())

    assert output.splitlines()[-1] == f"{error} ok"
    assert sorted(span.name for span in collector.spans) == ["shop.cleanup", "shop.order"]


def test_interrupted_event_does_not_block_other_greenlets(tmp_path):
    pytest.importorskip("gevent")

    positions = run_python("-c", PRELUDE + EMISSION, "SIGINT", str(tmp_path / "metrics"))

    assert int(positions.splitlines()[-1]) > 10
