# SPDX-License-Identifier: Apache-2.0
"""A forked child exports only its own telemetry, with its own resource."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from opentelemetry.sdk.resources import Resource

from heliograph.otel._process.resource import ProcessResource
from tests.support.exporting import run_script
from tests.support.processes import clean_environment
from tests.support.scripted_collector import Response, ScriptedCollector, serve_otlp_grpc

# The parent forks while its threads record spans, export and collect metrics.
UNDER_LOAD = """
import os, sys, threading
import heliograph
from heliograph import otel
from opentelemetry.trace import get_current_span

bridge = otel.configure(
    sys.argv[1], protocol=sys.argv[2], catalogs=["modboss", "heliograph"],
    resource_attributes={"process.pid": os.getpid()},
    delay=0.005, metric_interval=0.005, batch_size=16, queue_size=100_000, **eval(sys.argv[3])
)

def read(schema):
    with heliograph.span("modboss.read", {"schema": schema, "names": ["a"]}):
        os.write(1, b"%016x\\n" % get_current_span().get_span_context().span_id)

stop = threading.Event()

def load(number):
    while not stop.wait(0.001):
        for _ in range(5):
            read("parent")

threads = [threading.Thread(target=load, args=(n,)) for n in range(4)]
for thread in threads:
    thread.start()
children = []
for number in range(8):
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            for _ in range(25):
                read(f"child-{number}")
            result = bridge.flush(120)
            health = bridge.health()
            status = 0 if result and health.signals["traces"].exported == 25 else 2
            if status: print(number, result, health, file=sys.stderr, flush=True)
        finally:
            os._exit(status)
    children.append(pid)
failed = [status for status in (os.waitpid(pid, 0)[1] for pid in children) if status]
stop.set()
for thread in threads:
    thread.join()
health = bridge.shutdown(120)
sys.exit(3 if failed or not health else 0)
"""


@pytest.mark.slow
@pytest.mark.parametrize("options", ["{}", "{'temporality': 'delta'}"], ids=["totals", "deltas"])
def test_children_forked_under_load_export_without_duplicates(
    options: str, receiver: ScriptedCollector
) -> None:
    emitted = run_script(UNDER_LOAD, receiver.endpoint(), "http/protobuf", options).stdout.split()

    spans = receiver.accepted("traces")
    assert sorted(span.span_id.hex() for span in spans) == sorted(emitted)
    schemas = Counter(
        attribute.value.string_value
        for span in spans
        for attribute in span.attributes
        if attribute.key == "modboss.schema"
    )
    assert {schemas[f"child-{number}"] for number in range(8)} == {25}
    # Each process exports with a distinct PID and instance ID.
    senders: dict[str, set[tuple[int, str]]] = {}
    for arrived in receiver.requests("traces"):
        (block,) = arrived.request.resource_spans
        resource = {each.key: each.value for each in block.resource.attributes}
        who = (resource["process.pid"].int_value, resource["service.instance.id"].string_value)
        for span in block.scope_spans[0].spans:
            (schema,) = [a for a in span.attributes if a.key == "modboss.schema"]
            senders.setdefault(schema.value.string_value, set()).add(who)
    assert all(len(who) == 1 for who in senders.values())
    assert len(set.union(*senders.values())) == 9


@pytest.mark.slow
@pytest.mark.skipif(
    os.environ.get("GRPC_ENABLE_FORK_SUPPORT") == "0", reason="gRPC was told not to support forks"
)
def test_child_exports_over_grpc() -> None:
    script = UNDER_LOAD.replace("range(8)", "range(1)").replace("range(4)", "range(1)")
    with serve_otlp_grpc() as receiver:
        done = run_script(script, receiver.endpoint(), "grpc", "{}", GRPC_ENABLE_FORK_SUPPORT="1")

    # A fork cancels a slow call of the parent, which then repeats it, so only compare the sets.
    assert {span.span_id.hex() for span in receiver.accepted("traces")} == set(done.stdout.split())


class TestResource:
    """The resource describes the current process."""

    def test_refresh_updates_the_process_attributes(self) -> None:
        resource = ProcessResource(
            Resource({"process.pid": 1, "service.instance.id": "a", "service.name": "shop"})
        )

        resource.refresh()

        assert resource.attributes["process.pid"] == os.getpid()
        assert resource.attributes["service.instance.id"] != "a"
        assert resource.attributes["service.name"] == "shop"
        assert "process.parent_pid" not in resource.attributes

    def test_configured_attributes_are_preserved(self) -> None:
        resource = ProcessResource(
            Resource({"service.instance.id": "mine"}), frozenset({"service.instance.id"})
        )

        resource.refresh()

        assert resource.attributes["service.instance.id"] == "mine"

    def test_resource_equals_only_itself(self) -> None:
        one, two = ProcessResource(Resource({})), ProcessResource(Resource({}))

        assert one != two
        assert len({one, two, one}) == 2


HANGING = """
import os, sys, threading, time
import heliograph
from heliograph import otel

bridge = otel.configure(sys.argv[1], protocol="grpc", catalogs=["modboss"], signals=["traces"],
                        timeout=100, exit_timeout=0)
# The first export succeeds. It does the lazy imports, which a fork would wait for.
for timeout, status in [(60, "ok"), (0.2, "timed out")]:
    with heliograph.span("modboss.read", {"schema": "pump", "names": ["a"]}):
        pass
    assert bridge.flush(timeout).status == status
began = time.monotonic()
pid = os.fork()
if pid == 0:
    os._exit(0)
print(time.monotonic() - began)
os.waitpid(pid, 0)
"""


@pytest.mark.slow
def test_forking_does_not_wait_for_a_collector_that_hangs() -> None:
    release = threading.Event()
    with serve_otlp_grpc() as receiver:
        receiver.enqueue(Response(), Response(release=release))
        try:
            child = run_script(HANGING, receiver.endpoint(), GRPC_ENABLE_FORK_SUPPORT="1")
        finally:
            release.set()

    assert float(child.stdout) < 4.0


NAMED = """
import os, sys
from heliograph import otel

bridge = otel.configure(sys.argv[1], catalogs="heliograph", signals=["metrics"])
print(os.getpid(), bridge.resource["service.instance.id"], flush=True)
if os.fork() == 0:
    print(os.getpid(), bridge.resource["service.instance.id"], flush=True)
    os._exit(0)
os.wait()
sys.stdin.read()
os._exit(0)
"""


@pytest.mark.thorough
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has sockets without files")
def test_shared_instance_id_gets_a_pid_suffix(receiver: ScriptedCollector) -> None:
    """A platform sets one instance ID for all workers in a container."""

    @contextmanager
    def worker(port: int) -> Iterator[list[tuple[str, str]]]:
        program = subprocess.Popen(
            [sys.executable, "-c", NAMED, f"http://127.0.0.1:{port}"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=clean_environment(
                OTEL_RESOURCE_ATTRIBUTES="service.instance.id=till.pod-7", PYTHONWARNINGS=""
            ),
        )
        with program:
            assert program.stdout is not None
            yield [tuple(program.stdout.readline().split()) for _ in range(2)]

    with worker(receiver.port) as one, worker(receiver.port) as two:
        (_, first), *others = [*one, *two]
    with worker(receiver.port) as three:
        pass

    assert first == three[0][1] == "till.pod-7"
    assert [instance for _, instance in others] == [f"till.pod-7.{pid}" for pid, _ in others]


ORDERED = """
import os, sys, threading
import grpc._channel
import heliograph
from heliograph import otel

seen, follow = [], grpc._channel.Channel._postfork_child

def look(channel):
    seen.extend(each.name for each in threading.enumerate())
    follow(channel)

grpc._channel.Channel._postfork_child = look
bridge = otel.configure(sys.argv[1], protocol="grpc", catalogs=["modboss"])
with heliograph.span("modboss.read"):
    pass
bridge.flush(60)
child = os.fork()
if child == 0:
    os._exit(0 if set(seen) == {"MainThread"} and bridge.flush(60) else 1)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.medium
def test_child_starts_its_threads_after_grpc_fork_hooks() -> None:
    with serve_otlp_grpc() as receiver:
        run_script(ORDERED, receiver.endpoint(), GRPC_ENABLE_FORK_SUPPORT="1")


FIRST = """
import os
import heliograph

os.register_at_fork(after_in_child=lambda: print("child", aggregate.collect(), flush=True))

from heliograph.metrics import Aggregate, counter

with Aggregate([counter("shop.orders", event="shop.order")]) as aggregate:
    heliograph.execute("shop.order", {})
    if os.fork() == 0:
        os._exit(0)
    os.wait()
    print("parent", aggregate.collect()[0].points[0].value)
"""


@pytest.mark.medium
def test_child_does_not_see_its_parents_totals() -> None:
    program = run_script(FIRST)

    assert program.stdout == "child ()\nparent 1\n", program.stderr


OUTLIVING_THREAD = """
import os, threading, time
import heliograph
from heliograph import otel
from heliograph.otel._process import exits

exits._THREAD_POLL_INTERVAL_S = 0.01
otel.configure(exit_timeout=60)

def work(forking_thread):
    while forking_thread in threading.enumerate():
        time.sleep(0.01)
    time.sleep(0.5)  # long enough for a premature shutdown; a slow machine can't fail the test
    with heliograph.span("shop.late"):
        pass

def fork():
    if child := os.fork():
        os.waitpid(child, 0)
    else:
        threading.Thread(target=work, args=[threading.current_thread()]).start()

thread = threading.Thread(target=fork)
thread.start()
thread.join()
"""


@pytest.mark.thorough
def test_child_forked_in_a_thread_exports_until_its_last_thread_exits(collector, tmp_path):
    run_script(OUTLIVING_THREAD, export_to=collector, cwd=tmp_path)

    assert [span.name for span in collector.spans] == ["shop.late"]
