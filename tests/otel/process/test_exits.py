# SPDX-License-Identifier: Apache-2.0
"""An application's last events are exported, at whichever stage of its exit they are emitted."""

from __future__ import annotations

import signal
import threading
from pathlib import Path
from textwrap import indent

import pytest

from tests.support.exporting import run_script, running_app, unreachable_endpoint
from tests.support.scripted_collector import Response, ScriptedCollector, serve_otlp_http

PRELUDE = """
import atexit, os, sys, threading
import heliograph

def read(name):
    with heliograph.span("modboss.read", {"schema": name, "names": ["a"]}):
        pass
"""
CONFIGURE = """
from heliograph import otel
otel.configure(sys.argv[1], catalogs="modboss", delay=600, metric_interval=600, exit_timeout=30)
"""


def run_and_collect_schemas(
    receiver: ScriptedCollector, program: str, status: int = 0
) -> list[str]:
    """Run a script, and return the sorted schema names of the spans that it exported."""
    run_script(program, receiver.endpoint(), exit_code=status)
    return sorted(
        attribute.value.string_value
        for span in receiver.accepted("traces")
        for attribute in span.attributes
        if attribute.key == "modboss.schema"
    )


@pytest.mark.thorough
def test_events_that_a_library_emits_at_exit_arrive(receiver: ScriptedCollector) -> None:
    closes = 'atexit.register(read, "library")\n'
    arrived = run_and_collect_schemas(
        receiver, f'{PRELUDE}{closes}{CONFIGURE}atexit.register(read, "program")\n'
    )

    assert arrived == ["library", "program"]


@pytest.mark.medium
def test_multiprocessing_child_that_configures_flushes_at_exit(
    receiver: ScriptedCollector,
) -> None:
    """Since Python 3.13, such a child discards its parent's `atexit` handlers."""
    starts = f"""
import multiprocessing

def work():
{indent(CONFIGURE, "    ")}
    read("child")

multiprocessing.get_context("fork").Process(target=work).start()
"""
    assert run_and_collect_schemas(receiver, PRELUDE + starts) == ["child"]


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("module", "expected"),
    [("pyspark.worker", ["task"]), ("pyspark.worker_util", ["task"]), ("pyspark", [])],
)
def test_os_exit_flushes_in_a_spark_worker_but_not_in_a_driver(
    module: str, expected: list[str], receiver: ScriptedCollector
) -> None:
    """Spark's daemon forks a worker, which imports its module and leaves through `os._exit`."""
    forks = f"""
if os.fork() == 0:
    sys.modules[{module!r}] = type(sys)({module!r})
{indent(CONFIGURE, "    ")}
    read("task")
    os._exit(3)
assert os.waitstatus_to_exitcode(os.wait()[1]) == 3
"""
    assert run_and_collect_schemas(receiver, PRELUDE + forks) == expected


@pytest.mark.thorough
@pytest.mark.parametrize("configured_in", ["supervisor", "task"])
def test_airflow_task_flushes_although_the_inherited_exit_handlers_are_cleared(
    configured_in: str, receiver: ScriptedCollector
) -> None:
    """This forks and exits as Airflow 3.3's supervisor does."""
    forks = f"""
sys.modules["airflow.sdk.execution_time.supervisor"] = type(sys)("supervisor")
{CONFIGURE if configured_in == "supervisor" else ""}
if os.fork() == 0:
    atexit._clear()
{indent(CONFIGURE, "    ") if configured_in == "task" else ""}
    atexit.register(read, "library")
    read("task")
    atexit._run_exitfuncs()
    os._exit(3)
assert os.waitstatus_to_exitcode(os.wait()[1]) == 3
"""
    assert run_and_collect_schemas(receiver, PRELUDE + forks) == ["library", "task"]


@pytest.mark.thorough
def test_child_terminated_right_after_fork_exits_without_duplicates(
    receiver: ScriptedCollector,
) -> None:
    """Python discards a signal that arrives before its fork hooks, unless it is blocked."""
    early = """
import signal

def is_blocked():
    return signal.SIGTERM in signal.pthread_sigmask(signal.SIG_BLOCK, ())

def terminate():
    if not is_blocked():
        os._exit(1)
    signal.raise_signal(signal.SIGTERM)

os.register_at_fork(after_in_child=terminate)
"""
    forks = """
read("parent")
if os.fork() == 0:
    os._exit(2)
assert os.waitstatus_to_exitcode(os.wait()[1]) == -signal.SIGTERM
assert not is_blocked()
"""
    assert run_and_collect_schemas(receiver, PRELUDE + early + CONFIGURE + forks) == ["parent"]


@pytest.mark.thorough
def test_pool_worker_flushes_after_a_missed_sigterm(
    receiver: ScriptedCollector,
) -> None:
    """A signal that another thread catches is missed like one that comes as the wait begins."""
    pool = """
import multiprocessing, select, signal, time

def terminate(main):
    while sys._current_frames()[main].f_code is not wait.__code__:
        time.sleep(0.001)
    signal.raise_signal(signal.SIGTERM)

def wait():
    select.select([], [], [], 60)
    os._exit(1)

def work():
    read("worker")
    threading.Thread(target=terminate, args=(threading.get_ident(),)).start()
    sys.setswitchinterval(60)  # so that the other thread sees `wait` only when it waits
    wait()

# A real pool would replace the worker, and Python can forget a signal to a new child.
worker = multiprocessing.get_context("fork").Process(target=work, name="ForkPoolWorker-1")
worker.start()
worker.join(30)
worker.kill()
"""
    assert run_and_collect_schemas(receiver, PRELUDE + CONFIGURE + pool) == ["worker"]


@pytest.mark.thorough
def test_pool_worker_is_not_blocked_under_gevent(receiver: ScriptedCollector) -> None:
    patches = "from gevent import monkey; monkey.patch_all()"
    starts = """
import multiprocessing

forks = multiprocessing.get_context("fork")
worker = forks.Process(target=read, args=("worker",), name="ForkPoolWorker-1")
worker.start()
worker.join(30)
worker.kill()
"""
    assert run_and_collect_schemas(receiver, patches + PRELUDE + CONFIGURE + starts) == ["worker"]


@pytest.mark.thorough
def test_configure_works_after_the_main_thread_has_finished(
    receiver: ScriptedCollector,
) -> None:
    late = f"""
from heliograph import otel

def work():
    threading.main_thread().join()
{indent(CONFIGURE, "    ")}
    read("late")

os.environ["OTEL_SERVICE_NAME"] = "shop"
threading.Thread(target=work).start()
"""
    assert run_and_collect_schemas(receiver, PRELUDE + late) == ["late"]
    (spans,) = receiver.requests("traces")[0].request.resource_spans

    resource = {each.key: each.value.string_value for each in spans.resource.attributes}
    assert resource["service.name"] == "shop"
    assert resource.keys() >= {"service.instance.id", "telemetry.sdk.version"}


@pytest.mark.thorough
def test_forkserver_child_inherits_the_catalogs(
    tmp_path: Path, receiver: ScriptedCollector
) -> None:
    """The variable is set after the server has started, and its path is relative."""
    (tmp_path / "till.yaml").write_text("""
catalog: till
version: 0.1.0
brief: A till
fields:
  card: {type: string, brief: The card, sensitivity: sensitive, examples: [x]}
events:
  till.paid: {brief: A customer has paid, metadata: [card]}
""")
    program = f"""
import multiprocessing.forkserver
from heliograph import otel

multiprocessing.forkserver.ensure_running()
os.chdir({str(tmp_path)!r})
os.environ["HELIOGRAPH_CATALOGS"] = "till.yaml"
otel.configure(sys.argv[1], exit_timeout=30)
os.chdir("/")
pays = "import heliograph; heliograph.execute('till.paid', dict(), dict(card='4711'))"
multiprocessing.get_context("forkserver").Process(target=exec, args=(pays,)).start()
"""
    run_and_collect_schemas(receiver, PRELUDE + program)
    (record,) = receiver.accepted("logs")

    assert record.event_name == "till.paid"
    assert not record.attributes


@pytest.mark.thorough
def test_second_signal_under_uvicorn_loses_no_data(
    receiver: ScriptedCollector,
) -> None:
    """After Ctrl-C, uvicorn's supervisor sends SIGTERM to workers that are already exiting."""
    ends = f"""
import signal, uvicorn

def end():
    read("last")
    signal.raise_signal(signal.SIGTERM)

atexit.register(end)
with uvicorn.Server(uvicorn.Config(None)).capture_signals():
{indent(CONFIGURE, "    ")}
"""
    assert run_and_collect_schemas(receiver, PRELUDE + ends, -signal.SIGTERM) == ["last"]


@pytest.mark.thorough
def test_signal_right_after_uvicorn_restores_its_handlers_loses_no_data(
    receiver: ScriptedCollector,
) -> None:
    ends = f"""
import signal, time, uvicorn

with uvicorn.Server(uvicorn.Config(None)).capture_signals():
{indent(CONFIGURE, "    ")}
    read("last")
os.kill(os.getpid(), signal.SIGTERM)
while True:
    time.sleep(0.1)
"""
    assert run_and_collect_schemas(receiver, PRELUDE + ends, -signal.SIGTERM) == ["last"]


@pytest.mark.thorough
def test_sigterm_under_uvicorn_does_not_wait_for_other_threads(receiver: ScriptedCollector) -> None:
    """uvicorn raises the signal again after its graceful shutdown, which ends all threads."""
    ends = f"""
import signal, uvicorn

threading.Thread(target=threading.Event().wait).start()
with uvicorn.Server(uvicorn.Config(None)).capture_signals():
{indent(CONFIGURE, "    ")}
    signal.raise_signal(signal.SIGTERM)
    read("last")
"""
    assert run_and_collect_schemas(receiver, PRELUDE + ends, -signal.SIGTERM) == ["last"]


@pytest.mark.thorough
def test_child_forked_in_a_thread_flushes_and_exits(receiver: ScriptedCollector) -> None:
    forks = """
def fork():
    child = os.fork()
    if child == 0:
        read("child")
        return  # and with this thread the process ends, without `atexit`
    assert os.waitpid(child, 0)[1] == 0
    read("parent")

thread = threading.Thread(target=fork)
thread.start()
thread.join()
"""
    assert run_and_collect_schemas(receiver, PRELUDE + CONFIGURE + forks) == ["child", "parent"]


@pytest.mark.thorough
def test_pid_1_keeps_exporting_after_sigterm(tmp_path: Path, receiver: ScriptedCollector) -> None:
    ignores = """
import signal, time, types
from heliograph.otel._process import signals
signals.os = types.SimpleNamespace(getpid=lambda: 1)  # whose signals the kernel ignores
os.kill(os.getpid(), signal.SIGTERM)
for number in range(10_000):
    read("after")
    time.sleep(0.1)
"""
    command = ["python", "-c", PRELUDE + CONFIGURE + ignores, receiver.endpoint()]
    with running_app(command, cwd=tmp_path) as app:
        receiver.wait_until(lambda: len(receiver.requests("traces")) >= 2)
        assert app.process.poll() is None


HANGING = """
import os, signal, sys, threading, time
from heliograph import otel
from heliograph.otel._process.bridge_registry import lifecycle_lock
from opentelemetry import metrics, trace

HELD, HOW = sys.argv[2:]
exit_timeout = 3 if HELD == "callback" else 0.2  # only the first case exports anything
otel.configure(sys.argv[1], auto_instrument=True, metric_interval=0.1, exit_timeout=exit_timeout)
reached, never = threading.Event(), threading.Event()

def hang(_options=None):
    if HELD == "changing":
        lifecycle_lock.acquire()
    reached.set()
    never.wait()

if HELD == "callback":
    metrics.get_meter("quay").create_observable_gauge("quay.depth", [hang])
else:
    threading.Thread(target=hang, daemon=True).start()
reached.wait()
trace.get_tracer("quay").start_span("unload").end()
if HOW == "signal":
    os.kill(os.getpid(), signal.SIGTERM)
    never.wait()
"""


@pytest.mark.thorough
@pytest.mark.parametrize("how", ["return", "signal"])
@pytest.mark.parametrize("held", ["callback", "changing"])
def test_process_exits_even_if_the_final_flush_blocks(
    held: str, how: str, receiver: ScriptedCollector
) -> None:
    exit_code = 0 if how == "return" else -signal.SIGTERM
    run_script(
        HANGING,
        receiver.endpoint(),
        held,
        how,
        exit_code=exit_code,
        OTEL_PYTHON_DISABLED_INSTRUMENTATIONS="*",
    )
    arrived = [span.name for span in receiver.accepted("traces")]

    assert arrived == (["unload"] if held == "callback" else [])


INTERRUPTED = """
import os, signal
whole = otel.configure(
    sys.argv[1], catalogs="modboss", tail_sampling=otel.TailSampling(), exit_timeout=30
)
read("ended before")
lock = whole._backend.pipeline._whole_traces._lock
# As it is when the signal comes while heliograph ends a span.
with lock:
    os.kill(os.getpid(), signal.SIGTERM)
"""


@pytest.mark.medium
def test_sigterm_reaches_a_handler_that_is_installed_during_the_flush(
    receiver: ScriptedCollector,
) -> None:
    """A server's worker may be stopped while it imports the application."""
    starts_serving = """
    signal.signal(signal.SIGTERM, lambda *_: os._exit(3))
for _ in range(300):
    threading.Event().wait(0.1)
os._exit(1)
"""
    program = PRELUDE + "from heliograph import otel" + INTERRUPTED + starts_serving

    assert run_and_collect_schemas(receiver, program, status=3) == ["ended before"]


MISSES_ONE = """
send, calls = os.kill, []

def miss_the_first_redelivery(pid, signum):
    calls.append(signum)
    if len(calls) != 2:
        send(pid, signum)

os.kill = miss_the_first_redelivery
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("before", "after"),
    [("", "threading.Event().wait()"), (MISSES_ONE, "threading.Event().wait()"), ("", "")],
    ids=["at once", "if Python misses it once", "if the program ends meanwhile"],
)
def test_sigterm_lets_the_main_thread_release_a_pipeline_lock(
    before: str, after: str, receiver: ScriptedCollector
) -> None:
    program = f"{PRELUDE}{before}from heliograph import otel\n{INTERRUPTED}{after}"
    run_script(program, receiver.endpoint(), exit_code=-signal.SIGTERM)
    arrived = [span.name for span in receiver.accepted("traces")]

    assert arrived == ["modboss.read"]


@pytest.mark.thorough
def test_sigterm_lets_the_main_thread_release_a_gauge_lock(
    receiver: ScriptedCollector,
) -> None:
    program = """
import signal
from opentelemetry import metrics
from heliograph import otel

lock = threading.Lock()

def observe(_options):
    with lock:
        return [metrics.Observation(1)]

os.environ["OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"] = "*"
otel.configure(sys.argv[1], auto_instrument=True, metric_interval=600, exit_timeout=30)
metrics.get_meter("quay").create_observable_gauge("quay.depth", [observe])
with lock:
    os.kill(os.getpid(), signal.SIGTERM)
threading.Event().wait()
"""
    run_and_collect_schemas(receiver, PRELUDE + program, -signal.SIGTERM)
    assert "quay.depth" in [each.name for each in receiver.accepted("metrics")]


@pytest.mark.thorough
def test_sigterm_inside_a_logging_handler_still_logs_dropped_data() -> None:
    program = """
import logging, signal
from heliograph import otel

class Handler(logging.StreamHandler):
    def emit(self, record):
        if record.name == "root":
            os.kill(os.getpid(), signal.SIGTERM)
        super().emit(record)

logging.basicConfig(handlers=[Handler()])
otel.configure(sys.argv[1], catalogs="modboss", delay=600, exit_timeout=30)
read("last")
logging.warning("interrupted")
threading.Event().wait()
"""
    done = run_script(PRELUDE + program, unreachable_endpoint(), exit_code=-signal.SIGTERM)

    assert "shut down; dropped 1 span" in done.stderr


@pytest.mark.thorough
@pytest.mark.parametrize("then", ["threading.Event().wait()", "sys.exit(1)"])
def test_signal_terminates_the_process_although_the_collector_hangs(then: str) -> None:
    program = f"""
import signal
from heliograph import otel
otel.configure(sys.argv[1], catalogs="modboss", delay=600, exit_timeout=0.2)
read("last")
os.kill(os.getpid(), signal.SIGTERM)
{then}
"""
    receiver, late = ScriptedCollector(), threading.Event()
    receiver.enqueue(*[Response(release=late)] * 9)
    with serve_otlp_http(receiver=receiver):
        try:
            run_and_collect_schemas(receiver, PRELUDE + program, -signal.SIGTERM)
        finally:
            late.set()


@pytest.mark.thorough
def test_signal_terminates_a_process_whose_exit_handler_hangs(receiver: ScriptedCollector) -> None:
    """Since Python 3.12, the signal handler can't start a thread at that point."""
    hangs = """
import signal

def hang():
    read("last")
    signal.raise_signal(signal.SIGTERM)
    threading.Event().wait()

atexit.register(hang)
"""
    assert run_and_collect_schemas(receiver, PRELUDE + hangs + CONFIGURE, -signal.SIGTERM) == [
        "last"
    ]


EXITS_AT_SIGTERM = """
import multiprocessing, select, signal, time
from multiprocessing import util

signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
"""


@pytest.mark.thorough
def test_sys_exit_in_a_signal_handler_does_not_abort_the_final_flush(
    receiver: ScriptedCollector,
) -> None:
    """The gauge is read by that export, so the signal comes while the main thread waits for it."""
    again = """
from opentelemetry import metrics
from heliograph import otel

def terminate(_options):
    signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
    time.sleep(0.5)  # a process that does not wait has ended by then
    return [metrics.Observation(1)]

os.environ["OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"] = "*"
otel.configure(sys.argv[1], auto_instrument=True, metric_interval=600, exit_timeout=30)
metrics.get_meter("quay").create_observable_gauge("quay.depth", [terminate])
"""
    run_and_collect_schemas(receiver, PRELUDE + EXITS_AT_SIGTERM + again)
    assert "quay.depth" in [each.name for each in receiver.accepted("metrics")]


@pytest.mark.thorough
@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_exiting_worker_flushes_even_if_its_handler_calls_sys_exit(
    method: str, receiver: ScriptedCollector
) -> None:
    """A pool asks its workers to exit, and terminates them a moment later."""
    works = f"""{PRELUDE}{EXITS_AT_SIGTERM}
read("worker")
util.Finalize(None, signal.raise_signal, (signal.SIGTERM,), exitpriority=1)
"""
    pool = f"""
import multiprocessing

pool = multiprocessing.get_context({method!r}).Pool(1)
pool.apply(exec, ({works!r}, dict()))
pool.close()
pool.join()
"""
    assert run_and_collect_schemas(receiver, PRELUDE + CONFIGURE + pool) == ["worker"]


@pytest.mark.thorough
def test_worker_runs_its_signal_handler_while_joining_threads(receiver: ScriptedCollector) -> None:
    pool = """
import multiprocessing, signal

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())

def save():
    threading.main_thread().join()
    # Python misses a signal that arrives just as the main thread starts to wait, so repeat it.
    for _ in range(300):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
        if stop.wait(0.1):
            read("saved")
            break

def work():
    threading.Thread(target=save).start()

pool = multiprocessing.get_context("fork").Pool(1)
pool.apply(work)
pool.close()
pool.join()
"""
    assert run_and_collect_schemas(receiver, PRELUDE + CONFIGURE + pool) == ["saved"]


@pytest.mark.thorough
def test_child_started_during_the_final_flush_is_terminated(
    receiver: ScriptedCollector,
) -> None:
    """A pool replaces the workers that a signal to its process group has terminated."""
    starts = """
import multiprocessing, signal, time
from opentelemetry import metrics
from heliograph import otel

def stay():
    time.sleep(20)  # SIGTERM ends this wait; the limit lets a failing test leave no process
    print("an orphan")

parent = os.getpid()

def replace(_options):
    if os.getpid() == parent:
        multiprocessing.get_context("fork").Process(target=stay).start()
    return []

os.environ["OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"] = "*"
otel.configure(sys.argv[1], auto_instrument=True, metric_interval=600, exit_timeout=30)
metrics.get_meter("quay").create_observable_gauge("quay.depth", [replace])
os.kill(os.getpid(), signal.SIGTERM)
threading.Event().wait()
"""
    done = run_script(PRELUDE + starts, receiver.endpoint(), exit_code=-signal.SIGTERM)

    assert done.stdout == ""


@pytest.mark.thorough
def test_child_forked_during_exit_can_be_terminated(
    receiver: ScriptedCollector,
) -> None:
    forks = """
import signal, time
from opentelemetry import metrics
from heliograph import otel

exiting, ended = threading.Event(), threading.Event()

def fork():
    exiting.wait()
    if os.fork() == 0:
        signal.raise_signal(signal.SIGTERM)
        time.sleep(10)  # the handler returns if the flush is slow, and the signal is redelivered
        os._exit(1)
    print(os.waitstatus_to_exitcode(os.wait()[1]), flush=True)
    ended.set()

def observe(_options):
    if not exiting.is_set():
        exiting.set()
        ended.wait()
    return []

os.environ["OTEL_PYTHON_DISABLED_INSTRUMENTATIONS"] = "*"
otel.configure(sys.argv[1], auto_instrument=True, metric_interval=600, exit_timeout=30)
metrics.get_meter("quay").create_observable_gauge("quay.depth", [observe])
threading.Thread(target=fork, daemon=True).start()
"""
    done = run_script(PRELUDE + forks, receiver.endpoint())

    assert int(done.stdout) == -signal.SIGTERM
