# SPDX-License-Identifier: Apache-2.0
"""The manual's recipes for notebooks, Streamlit, AWS Lambda and openai, with the real packages.

Only the environment of `.ci/recipes` has them, so this file is named to escape collection. Each
test prints what has arrived at the collector, and what the recipe's process has logged.
"""

from __future__ import annotations

import re
import signal
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest
from streamlit.proto.WidgetStates_pb2 import WidgetState

from tests.docs import mock_apis
from tests.docs.host_clients import open_notebook, open_streamlit_session
from tests.docs.loopback import fail_unless_loopback_only
from tests.docs.page_runner import PageRunner, read_blocks, write_program
from tests.support.exporting import run_script, running_app
from tests.support.processes import BIN, run_process

pytestmark = pytest.mark.slow

DEPLOYING = "production/deploying.md"
FRAMEWORKS = "opentelemetry/frameworks.md"
MODBUS = "modbus/quickstart.md"
NOTEBOOKS = "../examples/notebooks/README.md"

# The recipes have no catalog, so they are expected to log this notice.
UNDECLARED_NOTICE = "No catalog declares"
# Lambda's runtime indents with non-breaking spaces.
STACK_FRAMES = re.compile(r"Traceback .*\n(?:[ \xa0].*\n)+")

# The message of an exception is only exported for a declared span.
QUOTE_CATALOG = """
catalog: shop
version: 0.1.0
brief: A shop
spans:
  shop.quote: {brief: A price is calculated}
"""
STREAMLIT_STATUS = ("server started", "You can now view", "URL: ", "Stopping...")
QUERY_SECRET = "C0DE9911"
TYPED_QUANTITY = "70707070707"

ORDER = {"price": 4, "quantity": 3}
LAMBDA_EVENTS = [ORDER, ORDER, {"price": 4}, ORDER, ORDER, ORDER]
LAMBDA_OUTCOMES = ["response", "response", "error", "response", "response", "response"]


@pytest.fixture(autouse=True)
def require_loopback_only():
    fail_unless_loopback_only(".ci/recipes")


@pytest.fixture(autouse=True)
def print_counts(collector, request, capsys):
    """Print what has arrived, even if the test fails."""
    yield
    spans = Counter(span.name for span in collector.spans)
    metrics = {metric.name for metric in collector.metrics}
    with capsys.disabled():
        print(f"\n{request.node.name}")
        print(f"  spans: {dict(spans)}, failed: {failed_spans(collector)}")
        print(f"  log records: {len(collector.logs)}, metric names: {len(metrics)}")


def failed_spans(collector):
    return [span.name for span in collector.spans if span.status == "error"]


def spans_named(collector, name):
    return [span for span in collector.spans if span.name == name]


def count_by_error(collector, histogram):
    """Return a histogram's latest counts by `error.type`, which is None for successes."""
    counts = Counter()
    for point in collector.metric(histogram).points:
        counts[point.attributes.get("error.type")] += point.count
    return counts


def unexpected_lines(output, *expected):
    """Return the lines that contain none of the `expected` strings, except for stack frames."""
    lines = [line for line in STACK_FRAMES.sub("", output).splitlines() if line.strip()]
    return [line for line in lines if not any(text in line for text in expected)]


def test_notebook_cells_can_be_rerun(tmp_path, collector):
    setup, load, _ = read_blocks(NOTEBOOKS, "python")

    with open_notebook(tmp_path, collector) as notebook:
        for runs in (1, 2, 3):
            notebook.run(setup)
            assert notebook.run(load) == "120 rows\n"
            assert len(spans_named(collector, "analysis.load")) == runs
            assert count_by_error(collector, "analysis.load.duration") == {None: runs}
        output = notebook.shut_down()

    print(notebook.stderr)
    assert len(collector.spans) == 3
    assert unexpected_lines(output, UNDECLARED_NOTICE) == []


def test_seeded_cell_gets_new_trace_ids_and_keeps_its_results(tmp_path, collector):
    setup, load, _ = read_blocks(NOTEBOOKS, "python")
    seed = "import random; random.seed(42)\n"
    draw = "print(random.random())\n"

    with open_notebook(tmp_path, collector) as notebook:
        expected = notebook.run(seed + draw)
        notebook.run(setup)
        printed = [notebook.run(seed + load + draw) for _ in range(3)]

    print(notebook.stderr)
    assert len({span.trace_id for span in collector.spans}) == 3
    assert printed == [f"120 rows\n{expected}"] * 3


def test_modbus_quickstart_runs_in_a_cell(tmp_path, collector):
    with PageRunner(tmp_path) as reader:
        reader.write("boiler.yaml", read_blocks(MODBUS, "yaml")[0])
        write_program(MODBUS, "read_boiler.py", tmp_path)
        reader.edit(read_blocks(MODBUS, "diff")[0])  # adds the export
        reader.run_console_block(read_blocks(MODBUS, "console")[0])  # starts the simulator
        url = reader.to_actual_addresses("tcp://127.0.0.1:1502")
        cell = (tmp_path / "read_boiler.py").read_text("utf-8").replace("sys.argv[1]", repr(url))

        with open_notebook(tmp_path, collector) as notebook:
            printed = [notebook.run(cell) for _ in range(2)]
            output = notebook.shut_down()
        setpoint = reader.run_command(f"heliograph modbus read {url} --schema boiler.yaml setpoint")

    print(notebook.stderr)
    assert printed == ["{'flow_temp': 55.5, 'pressure': 1.53}\n"] * 2
    assert "65.0" in setpoint
    assert len(spans_named(collector, "modboss.read")) == 2
    assert len(spans_named(collector, "modboss.write")) == 2
    assert len(collector.spans) == 8  # each operation has one request
    assert failed_spans(collector) == []
    assert unexpected_lines(output) == []


@pytest.mark.parametrize("is_declared", [False, True], ids=["undeclared", "declared"])
def test_streamlit_rerun_and_stop_are_not_failures(tmp_path, collector, is_declared):
    write_program(NOTEBOOKS, "quote.py", tmp_path)
    variables = {"HOME": str(tmp_path)}
    if is_declared:
        (tmp_path / "shop.yaml").write_text(QUOTE_CATALOG, "utf-8")
        variables["HELIOGRAPH_CATALOGS"] = "shop.yaml"
    command = (
        "streamlit run quote.py --server.address=127.0.0.1 --server.port={port} "
        "--server.headless=true --browser.gatherUsageStats=false --logger.enableRich=false"
    )

    with running_app(command, cwd=tmp_path, export_to=collector, **variables) as server:
        with open_streamlit_session(server.port, f"code={QUERY_SECRET}") as session:
            stopped = session.run()
            quantity = WidgetState(id=stopped["text_input"].id, string_value=TYPED_QUANTITY)
            completed = session.run(quantity)
            click = WidgetState(id=completed["button"].id, trigger_value=True)
            rerun = session.run(quantity, click)
            failed = session.run(WidgetState(id=quantity.id, string_value="three"))
        server.stop()
        output = server.output()

    assert "metric" not in stopped
    assert completed["metric"].body == rerun["metric"].body == str(4 * int(TYPED_QUANTITY))
    assert failed["exception"].type == "ValueError"
    # The runs end with st.stop(), normally, with st.rerun(), normally, and with the ValueError.
    assert [span.status for span in collector.spans] == ["unset"] * 4 + ["error"]
    assert [log.attributes["exception.type"] for log in collector.logs] == ["ValueError"]
    if is_declared:
        assert "'three'" in repr(collector.batches)  # shows that messages are searched
    else:
        assert count_by_error(collector, "shop.quote.duration") == {None: 4, "ValueError": 1}
    for text in (QUERY_SECRET, TYPED_QUANTITY, "RerunData", "RerunException", "StopException"):
        assert text not in repr(collector.batches)
    failure = ("Uncaught app execution", "ValueError")
    assert unexpected_lines(output, UNDECLARED_NOTICE, *STREAMLIT_STATUS, *failure) == []


@contextmanager
def lambda_runtime(module, directory, collector):
    """Provide a function that calls `module.handle` and then freezes the process, and the process.

    The process is killed after the block, so it can't export anything at exit.
    """
    variables = {
        "_HANDLER": f"{module}.handle",
        "AWS_LAMBDA_FUNCTION_NAME": "quote",
        "OTEL_INSTRUMENTATION_AWS_LAMBDA_FLUSH_TIMEOUT": "1000",
    }
    with (
        mock_apis.runtime_api() as api,
        running_app(
            f"python -m awslambdaric {module}.handle",
            cwd=directory,
            export_to=collector,
            AWS_LAMBDA_RUNTIME_API=api.address,
            **variables,
        ) as runtime,
    ):

        def invoke(event):
            runtime.process.send_signal(signal.SIGCONT)
            invocation = api.invoke(event)
            runtime.process.send_signal(signal.SIGSTOP)
            return invocation

        yield invoke, runtime


def run_lambda_function(module, directory, collector):
    """Send all events, assert that every call is exported, and return the calls."""
    write_program(DEPLOYING, f"{module}.py", directory)
    with lambda_runtime(module, directory, collector) as (invoke, runtime):
        invocations = [invoke(event) for event in LAMBDA_EVENTS]
        output = runtime.output()

    assert [invocation.outcome for invocation in invocations] == LAMBDA_OUTCOMES
    assert invocations[-1].body == 12
    assert len(spans_named(collector, "shop.quote")) == 6
    assert count_by_error(collector, "shop.quote.duration") == {None: 5, "KeyError": 1}
    assert len([log for log in collector.logs if log.event_name == "shop.quote.exception"]) == 1
    assert collector.metric("heliograph.service.uptime")  # other alert rules need it
    assert unexpected_lines(output, UNDECLARED_NOTICE, "KeyError") == []
    return invocations


def test_lambda_function_exports_every_call(tmp_path, collector):
    invocations = run_lambda_function("function", tmp_path, collector)

    request_ids = [span.attributes["request_id"] for span in collector.spans]
    assert request_ids == [invocation.request_id for invocation in invocations]
    assert failed_spans(collector) == ["shop.quote"]


def test_instrumented_lambda_function_exports_every_call(tmp_path, collector):
    run_lambda_function("traced_function", tmp_path, collector)

    parents = [span.parent_id for span in spans_named(collector, "shop.quote")]
    assert parents == [span.span_id for span in spans_named(collector, "quote")]
    assert sorted(failed_spans(collector)) == ["quote", "shop.quote"]


def test_configure_above_the_lambda_handler_warns_with_the_fix(tmp_path, collector):
    write_program(DEPLOYING, "traced_function.py", tmp_path)
    path = tmp_path / "traced_function.py"
    *lines, configure = path.read_text("utf-8").splitlines(keepends=True)
    path.write_text("".join(lines).replace("def handle", f"{configure}def handle"), "utf-8")

    with lambda_runtime("traced_function", tmp_path, collector) as (invoke, runtime):
        assert invoke(ORDER).outcome == "response"
        (warning,) = unexpected_lines(runtime.output(), UNDECLARED_NOTICE)

    assert "otel.configure" in warning
    assert "handler" in warning


def test_openai_call_exports_its_tokens_and_each_request(tmp_path, collector):
    write_program(FRAMEWORKS, "ask.py", tmp_path)

    with mock_apis.openai_api() as (url, traceparents):
        completed = run_script(
            Path("ask.py"),
            cwd=tmp_path,
            export_to=collector,
            OPENAI_BASE_URL=url,
            OPENAI_API_KEY="sk-test",
        )

    print(completed.stderr)
    assert completed.stdout == f"{mock_apis.ANSWER}\n"
    chat = collector.span("chat gpt-4o-mini")
    assert chat.parent_id == collector.span("shop.ask").span_id
    assert chat.attributes["gen_ai.usage.input_tokens"] == mock_apis.INPUT_TOKENS
    assert chat.attributes["gen_ai.usage.output_tokens"] == mock_apis.OUTPUT_TOKENS
    requests = spans_named(collector, "POST")
    assert [span.attributes["http.status_code"] for span in requests] == [429, 200]
    assert [span.parent_id for span in requests] == [chat.span_id] * 2
    assert [header.split("-")[2] for header in traceparents] == [span.span_id for span in requests]
    assert len(collector.spans) == 4
    assert "Where is my order?" not in repr(collector.batches)
    assert unexpected_lines(completed.stderr, UNDECLARED_NOTICE) == []


def test_doctor_misses_no_instrumentation_for_openai(tmp_path):
    write_program(FRAMEWORKS, "ask.py", tmp_path)

    completed = run_process(BIN / "heliograph", "doctor", cwd=tmp_path)

    assert completed.returncode == 0, completed.stderr
    assert "opentelemetry-sdk" in completed.stdout
    assert "opentelemetry-instrumentation" not in completed.stdout
