# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam`, run as a process with real nodes and a real collector."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from heliograph._cli.root import root
from heliograph.apps._beam import DEFAULT, load
from heliograph.beam._node import FLOW_CONTROL_WINDOW
from heliograph.catalog import ConfigError
from heliograph.catalog import load as load_catalog
from heliograph.store._inspection import inspect_buffer
from tests.beam.erlang_nodes import AWAIT_HANDLER_REMOVAL, BEAM_EXAMPLES, COOKIE
from tests.beam.recordings import replay
from tests.support.http_client import http_get
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

SOAK_CATALOG = Path(__file__).parent / "soak.yaml"
FINCH_SPANS = {"finch.request", "finch.queue", "finch.connect", "finch.send", "finch.recv"}


class RunningCommand:
    """A running command and its output."""

    def __init__(self, process: subprocess.Popen[str], stderr_path: Path) -> None:
        self.process = process
        self.stderr_path = stderr_path

    def wait_for_stderr(self, text: str, count: int = 1) -> str:
        """Wait until standard error contains `text` at least `count` times, and return all of it."""
        read = self.stderr_path.read_text
        wait_until(lambda: read().count(text) >= count, process=self.process, describe=read)
        return read()

    def documents(self) -> Iterator[dict]:
        """Iterate over the JSON lines on standard output as they arrive."""
        return map(json.loads, self.process.stdout)

    def terminate(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(WAIT_TIMEOUT_S)


@pytest.fixture
def start(shop, tmp_path: Path):
    """A function that starts a command, as in `start("beam", "watch", shop.name)`."""
    with ExitStack() as stack:

        @contextmanager
        def running(stderr_path: Path, *arguments: str):
            with stderr_path.open("w") as stderr_file:
                process = subprocess.Popen(
                    [sys.executable, "-m", "heliograph", *arguments],
                    stdout=subprocess.PIPE,
                    stderr=stderr_file,
                    text=True,
                    env={**os.environ, "ERL_EPMD_PORT": str(shop.epmd_port)},
                )
            with process:
                try:
                    yield RunningCommand(process, stderr_path)
                finally:
                    process.kill()

        def start_command(*arguments: str) -> RunningCommand:
            stderr_path = tmp_path / f"{len(list(tmp_path.iterdir()))}.txt"
            return stack.enter_context(running(stderr_path, *arguments))

        yield start_command


@pytest.fixture
def collector(start) -> tuple[RunningCommand, str]:
    """A collector that prints the data it receives, and its URL."""
    command = start("collect", "--http", "127.0.0.1:0", "--grpc", "off", "--json")
    return command, f"http://{next(command.documents())['http']}"


@pytest.mark.thorough
def test_watch_prints_declared_and_undeclared_events(start, shop) -> None:
    watcher = start(
        "beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), "--catalog", "phoenix",
        "phoenix.router_dispatch.*", "shop.**", "shop.cart.emptied",
    )  # fmt: skip
    watcher.wait_for_stderr("events of shop@127.0.0.1")

    replay(shop, "phoenix", "GET /orders/1")
    shop.evaluate("telemetry:execute([shop, cart, emptied], #{items => 2}, #{who => 1})")

    shown = [watcher.process.stdout.readline().split() for _ in range(3)]
    assert [line[0] for line in shown] == sorted(line[0] for line in shown)
    lines = [line[1:] for line in shown]
    # The request runs in a separate process, and Erlang only orders the messages of one sender.
    emptied = lines.pop(["shop.cart.emptied" in line for line in lines].index(True))
    assert emptied == ["shop.cart.emptied", "items=2", "keys=who"]
    assert [line[0].rpartition(".")[2] for line in lines] == ["start", "stop"]
    assert lines[0][:3] == [
        "phoenix.router_dispatch.start",
        "conn__method=GET",
        "route=/orders/:id",
    ]
    assert watcher.terminate() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_watch_only_observes_events_that_match_its_patterns(start, shop) -> None:
    watcher = start(
        "beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), "shop.cart.emptied"
    )
    watcher.wait_for_stderr("Observing 1 events of shop@127.0.0.1")

    shop.evaluate("telemetry:execute([shop, cart, emptied], #{items => 2}, #{})")

    assert "shop.cart.emptied" in watcher.process.stdout.readline()
    assert watcher.terminate() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.slow
def test_watch_discovers_events_without_a_catalog_or_handler(start, shop) -> None:
    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([shop, cart, emptied], #{items => 2}, #{}),
            timer:sleep(20), Run() end))
    """)
    watcher = start("beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), "shop.*.*")

    assert "shop.cart.emptied" in watcher.process.stdout.readline()

    shop.evaluate("exit(whereis(customer), kill)")
    assert watcher.terminate() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
@pytest.mark.parametrize("patterns", [["shop.**"], []])
def test_watch_discovers_events_that_first_occur_later(start, shop, patterns: list[str]) -> None:
    cookie = "--cookie-file", str(shop.cookie_file), "--catalog", "finch"
    watcher = start("beam", "watch", shop.name, *cookie, *patterns)
    watcher.wait_for_stderr("events of shop@127.0.0.1")  # the shop's events are not among them yet

    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([shop, cart, emptied], #{items => 2}, #{}),
            timer:sleep(20), Run() end))
    """)

    assert "shop.cart.emptied" in watcher.process.stdout.readline()
    shop.evaluate("exit(whereis(customer), kill)")
    assert watcher.terminate() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_export_survives_restarts_of_the_node(start, shop, start_node, collector) -> None:
    received, endpoint = collector
    store = start_node("store")
    exporter = start(
        "beam", "export", store.name, "--cookie-file", str(shop.cookie_file),
        "--endpoint", endpoint, "--catalog", "phoenix", "--catalog", "ecto",
    )  # fmt: skip

    exporter.wait_for_stderr("store@127.0.0.1 is observed: phoenix, ecto")
    # The second request's process crashes, and the third request never ends.
    replay(store, "phoenix", "GET /slow")
    store.evaluate("""
        Crashing = spawn(fun() ->
            telemetry:execute([phoenix, router_dispatch, start], #{},
                #{route => <<"/killed">>, telemetry_span_context => make_ref()}),
            await:monitored(), exit(broken) end),
        await:exit_reported(Crashing),
        telemetry:execute([phoenix, router_dispatch, start], #{}, #{route => <<"/stuck">>})
    """)
    assert store.evaluate(f"await:events_handled({FLOW_CONTROL_WINDOW})") == "ok"
    store.kill()
    exporter.wait_for_stderr("has closed the connection; retrying")
    killed_at = time.time_ns()
    # An exporter that finds the node still booting reconnects once its libraries have started, and
    # would miss a request in between.
    exporter.process.send_signal(signal.SIGSTOP)
    restarted = start_node("store")
    exporter.process.send_signal(signal.SIGCONT)
    exporter.wait_for_stderr("is observed: phoenix", 2)
    replay(restarted, "phoenix", "GET /stream")
    documents = []
    for item in received.documents():  # the restarted node can't end the stuck span
        documents.append(item)
        if item["kind"] == "span" and "heliograph.orphan" in item["attributes"]:
            break
    stuck = documents.pop()
    assert stuck["attributes"]["http.route"] == "/stuck"
    assert stuck["end"] < killed_at
    assert exporter.terminate() == 0
    received.process.send_signal(signal.SIGINT)

    # Logs and spans are exported independently, so the crash's log may arrive after the stuck span.
    documents += received.documents()
    killed_documents = [item for item in documents if "/killed" in str(item.get("attributes"))]
    documents = [item for item in documents if item not in killed_documents]
    (killed,) = [item for item in killed_documents if item["kind"] == "span"]
    assert killed["attributes"]["error.type"] == "broken"
    assert killed["end"] < stuck["end"]
    spans = [item for item in documents if item["kind"] == "span"]
    assert sorted(span["name"] for span in spans) == sorted(
        ["phoenix.endpoint", "phoenix.router_dispatch"] * 2 + ["ecto.query"] * 4
    )
    assert len({span["trace_id"] for span in spans}) == 2
    assert {span["resource"]["service.name"] for span in spans} == {"store"}
    assert {span["resource"]["service.instance.id"] for span in spans} == {store.name}
    logs = [item["event_name"] for item in documents if item["kind"] == "log"]
    assert logs[0] == logs[-1] == "beam.node.connected"
    assert set(logs[1:-1]) == {"beam.node.lost"}


@pytest.mark.slow
def test_export_detects_a_library_that_starts_later(start, shop, start_node) -> None:
    young = start_node("young")
    exporter = start(
        "beam", "export", young.name, "--cookie-file", str(shop.cookie_file),
        "--endpoint", f"http://127.0.0.1:{free_port()}",
    )  # fmt: skip
    exporter.wait_for_stderr("young@127.0.0.1 is observed: vm\n")

    young.evaluate("application:load({application, finch, [{vsn, []}]}), application:start(finch)")

    exporter.wait_for_stderr("young@127.0.0.1 is observed: finch, vm\n")


@pytest.mark.thorough
def test_sensitive_values_are_exported_on_request(start, shop, collector, tmp_path: Path) -> None:
    received, endpoint = collector
    file = tmp_path / "nodes.yaml"
    node = f"{{catalogs: [phoenix], sensitive: true, cookie_file: {shop.cookie_file}}}"
    file.write_text(f"endpoint: {endpoint}\nnodes: {{{shop.name}: {node}}}\n")
    exporter = start("beam", "export", "--file", str(file))
    exporter.wait_for_stderr("shop@127.0.0.1 is observed: phoenix")

    replay(shop, "phoenix", "GET /boom")
    assert exporter.terminate() == 0
    received.process.send_signal(signal.SIGINT)

    attributes = {}
    for document in received.documents():
        attributes |= document["attributes"] if document["kind"] in {"span", "log"} else {}
    assert attributes["url.path"] == "/boom"
    assert "SECRET" in attributes["exception.message"]


@pytest.mark.slow
def test_sighup_reloads_the_file_and_health_lists_the_new_nodes(
    start, shop, start_node, tmp_path: Path
) -> None:
    start_node("late")
    file = tmp_path / "nodes.yaml"
    common = f"cookie_file: {shop.cookie_file}\nhealth: 127.0.0.1:0\nendpoint: http://127.0.0.1:{free_port()}\n"
    file.write_text(f"{common}nodes: {{shop@127.0.0.1: {{catalogs: [ecto]}}}}")
    exporter = start("beam", "export", "--file", str(file))
    address = exporter.wait_for_stderr("listening on ").partition("listening on ")[2].split()[0]
    exporter.wait_for_stderr("shop@127.0.0.1 is observed: ecto")

    file.write_text("nodes: 7")
    exporter.process.send_signal(signal.SIGHUP)
    exporter.wait_for_stderr("Cannot reload the configuration")
    file.write_text(
        f"{common}nodes: {{late@127.0.0.1: {{catalogs: [finch]}}, gone@127.0.0.1: {{}}}}"
    )
    exporter.process.send_signal(signal.SIGHUP)
    exporter.wait_for_stderr("late@127.0.0.1 is observed: finch")
    exporter.wait_for_stderr("has no node 'gone'")

    state = json.loads(http_get(f"{address}/health"))
    assert state["ready"]
    assert {name: item["connected"] for name, item in state["nodes"].items()} == {
        "late@127.0.0.1": True,
        "gone@127.0.0.1": False,
    }
    assert exporter.terminate() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_duplicate_exporters_warn_and_a_standby_waits_for_them(start, start_node, tmp_path) -> None:
    till = start_node("till")

    def export(*arguments: str) -> RunningCommand:
        cookie = "--cookie-file", str(till.cookie_file)
        options = "--catalog", "finch", "--endpoint", f"http://127.0.0.1:{free_port()}"
        return start("beam", "export", till.name, *cookie, *options, *arguments)

    replica = export("--standby")
    replica.wait_for_stderr("is observed: finch")
    waiting = export("--standby")
    waiting.wait_for_stderr("standing by until that exporter disconnects")
    other = export()
    other.wait_for_stderr("is also observed by another exporter")
    replica.wait_for_stderr("is also observed by another exporter")

    assert replica.terminate() == other.terminate() == 0
    waiting.wait_for_stderr("is observed: finch")
    assert "also observed by another exporter" not in waiting.stderr_path.read_text()
    assert waiting.terminate() == 0


@pytest.mark.slow
def test_gateway_exports_the_spans_of_its_beam_nodes(start, shop, collector, tmp_path):
    received, endpoint = collector
    file = tmp_path / "gateway.yaml"
    node = f"{{catalogs: [finch], cookie_file: {shop.cookie_file}}}"
    file.write_text(
        f"devices: {{}}\nbeam: {{{shop.name}: {node}}}\notlp: {{endpoint: '{endpoint}', delay: 0.2}}\nkeep: false\n"
    )
    gateway = start("gateway", str(file))
    gateway.wait_for_stderr("shop@127.0.0.1 is observed: finch")

    replay(shop, "clients", "finch_stream")

    spans = (item for item in received.documents() if item["kind"] == "span")
    assert {next(spans)["name"] for _ in FINCH_SPANS} == FINCH_SPANS
    assert gateway.terminate() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.slow
def test_buffered_spans_of_a_killed_exporter_are_sent_after_a_restart(
    start, shop, collector, tmp_path
) -> None:
    received, endpoint = collector
    file = tmp_path / "nodes.yaml"
    text = f"nodes: {{{shop.name}: {{catalogs: [finch], cookie_file: {shop.cookie_file}}}}}"
    file.write_text(f"endpoint: http://127.0.0.1:{free_port()}\n{text}")
    exporter = start("beam", "export", "--file", str(file))
    exporter.wait_for_stderr("shop@127.0.0.1 is observed: finch")
    replay(shop, "clients", "finch_stream")
    buffer_directory = tmp_path / "nodes.kept" / shop.name
    wait_until(
        lambda: (
            sum(item.waiting["traces"].items for item in inspect_buffer(buffer_directory))
            >= len(FINCH_SPANS)
        )
    )
    exporter.process.kill()
    exporter.process.wait(WAIT_TIMEOUT_S)  # it locks the buffer until it has exited

    file.write_text(f"endpoint: {endpoint}\n{text}")
    restarted = start("beam", "export", "--file", str(file))

    spans = (item for item in received.documents() if item["kind"] == "span")
    assert {next(spans)["name"] for _ in FINCH_SPANS} == FINCH_SPANS
    assert restarted.terminate() == 0


@pytest.mark.thorough
def test_export_continues_if_the_default_disk_buffer_is_unusable(
    start, shop, collector, tmp_path: Path
) -> None:
    received, endpoint = collector
    file = tmp_path / "nodes.yaml"
    node = f"{{catalogs: [finch], cookie_file: {shop.cookie_file}}}"
    file.write_text(f"endpoint: {endpoint}\nnodes: {{{shop.name}: {node}}}\n")
    (tmp_path / "nodes.kept").touch()  # unlike permissions, this stops root too

    exporter = start("beam", "export", "--file", str(file))
    exporter.wait_for_stderr("is observed: finch")
    replay(shop, "clients", "finch_stream")
    assert exporter.terminate() == 0
    received.process.send_signal(signal.SIGINT)

    names = {item.get("name") for item in received.documents()}
    assert names >= {*FINCH_SPANS, "http.client.request.duration"}
    assert "nodes.kept" in exporter.stderr_path.read_text()


@pytest.mark.parametrize(
    ("setting", "state_directory", "expected"),
    [
        ("", "", "nodes.kept"),
        ("", "state", "state/nodes.kept"),
        ("disk_buffer: true", "", "nodes.kept"),
        ("disk_buffer: buffer", "state", "buffer"),
        ("disk_buffer: false", "", None),
    ],
)
def test_file_has_a_disk_buffer_by_default(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    setting: str,
    state_directory: str,
    expected: str | None,
) -> None:
    monkeypatch.setenv("STATE_DIRECTORY", state_directory and str(tmp_path / state_directory))
    path = tmp_path / "nodes.yaml"
    path.write_text(f"{setting}\nnodes: {{shop@127.0.0.1: {{}}}}")

    assert load(path).disk_buffer == (expected and tmp_path / expected)


@pytest.mark.thorough
@pytest.mark.parametrize("disk_buffer", ["disk_buffer: kept", "disk_buffer: false"])
def test_unexported_events_of_a_killed_exporter_are_reported(
    start, shop, collector, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, disk_buffer: str
) -> None:
    monkeypatch.setenv(
        "OTEL_BLRP_SCHEDULE_DELAY", "3600000"
    )  # no log is stored or sent before the kill
    received, endpoint = collector
    file = tmp_path / "nodes.yaml"
    node = f"{{catalogs: [{SOAK_CATALOG}], events: [soak.step], cookie_file: {shop.cookie_file}}}"
    file.write_text(
        f"endpoint: {endpoint}\nhealth: 127.0.0.1:0\n{disk_buffer}\nnodes: {{{shop.name}: {node}}}\n"
    )
    step = "[telemetry:execute([soak, step], #{{}}, #{{number => N}}) || N <- {}]"

    exporter = start("beam", "export", "--file", str(file))
    address = exporter.wait_for_stderr("listening on ").partition("listening on ")[2].split()[0]
    exporter.wait_for_stderr("is observed: soak")
    shop.evaluate(step.format("[1, 2, 3]"))
    wait_until(lambda: _executed(address, shop.name) >= 3)
    exporter.process.kill()
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"
    restarted = start("beam", "export", "--file", str(file))
    restarted.wait_for_stderr("is observed: soak")
    shop.evaluate(step.format("[4]"))
    assert restarted.terminate() == 0
    received.process.send_signal(signal.SIGINT)

    documents = list(received.documents())
    logs = {item["event_name"]: item["attributes"] for item in documents if item["kind"] == "log"}
    assert logs["beam.events.missed"]["beam.event.count"] == 3
    assert logs["soak.step"]["soak.number"] == 4
    [total] = [item for item in documents if item.get("name") == "soak.steps"]
    assert total["value"] == 4  # the node has kept counting


def _executed(address: str, node: str) -> int:
    state = json.loads(http_get(f"{address}/health"))
    return state["nodes"][node].get("events", {}).get("executed", 0)


@pytest.mark.thorough
def test_events_lists_emitted_events_with_their_catalogs(start, shop, tmp_path) -> None:
    catalog = tmp_path / "shop.yaml"
    catalog.write_text(
        "{catalog: shop, version: 1.0.0, brief: A shop, events: {shop.till.opened: {brief: Open}}}"
    )
    shop.evaluate("""
        register(customer, spawn(fun() -> (fun Run() ->
            telemetry:execute([shop, cart, emptied], #{}), telemetry:execute([shop, repo, query], #{}),
            telemetry:execute([shop, till, opened], #{}), timer:sleep(20), Run() end)() end))
    """)
    arguments = [shop.name, "--cookie-file", str(shop.cookie_file), "--seconds", "2", "--json"]
    arguments += ["--catalog", str(catalog)]

    for _ in range(50):  # on a busy machine, the node may not be scheduled for two seconds
        out, _ = start("beam", "events", *arguments).process.communicate(timeout=WAIT_TIMEOUT_S)
        document = json.loads(out)
        if len(document["events"]) == 3:
            break
    shop.evaluate("exit(whereis(customer), kill)")

    assert list(document) == ["version", "command", "node", "events"]
    events = {item.pop("name"): item for item in document["events"]}
    assert all(event.pop("executed") > 0 for event in events.values())
    assert events == {
        "shop.cart.emptied": {"handlers": 0, "catalog": None},
        "shop.repo.query": {"handlers": 0, "catalog": "ecto"},
        "shop.till.opened": {"handlers": 0, "catalog": "shop"},
    }
    assert shop.evaluate("erlang:trace_info({telemetry, execute, 3}, traced)") == "{traced,false}"


@pytest.mark.slow  # the command spends time discovering event names
def test_draft_writes_a_catalog_of_the_undeclared_events(start, shop, tmp_path: Path) -> None:
    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([till, checkout, start], #{}, #{item => tea, customer => <<"Ada">>, order => #{'__struct__' => 'Elixir.Till.Order'}}),
            telemetry:execute([till, checkout, stop], #{duration => 7000}, #{item => tea, result => {error, <<"a secret">>}}),
            telemetry:execute([till, opened], #{cash => 100}, #{who => <<"Ada">>, tags => [<<"a secret">>]}),
            telemetry:execute([shop, repo, query], #{total_time => 5}, #{}),
            telemetry:execute(['Elixir.Till.Drawer', start], #{}, #{}),
            telemetry:execute(['Elixir.Till.Drawer', stop], #{duration => 7000}, #{}),
            telemetry:execute([till, 'closed!'], #{cash => 100}, #{}),
            timer:sleep(5), Run() end))
    """)
    directory = tmp_path / "drafts"
    drafter = start(
        "beam", "draft", shop.name, "--cookie-file", str(shop.cookie_file), "--seconds", "2",
        "--output", str(directory),
    )  # fmt: skip
    assert drafter.process.wait(WAIT_TIMEOUT_S) == 0
    shop.evaluate("exit(whereis(customer), kill)")

    [path] = directory.iterdir()
    catalog = load_catalog(path)
    assert path.name == "till.yaml"
    assert {*catalog.spans} == {"till.checkout", "till.drawer"}
    assert "till.closed" in catalog.events
    first, *comment_lines = path.read_text().partition("# Drafted")[0].splitlines()
    assert "Add this to the `beam export` file" in first
    names = "\n".join(line.removeprefix("# ") for line in comment_lines)
    file = tmp_path / "nodes.yaml"
    file.write_text(f"nodes:\n {shop.name}:\n  catalogs: [{path}]\n{names}")
    assert load(file).nodes[shop.name].names == {
        "Elixir.Till.Drawer.start": "till.drawer.start",
        "Elixir.Till.Drawer.stop": "till.drawer.stop",
        "Elixir.Till.Drawer.exception": "till.drawer.exception",
        "till.closed!": "till.closed",
    }
    fields = {use.key: use.field.type for use in catalog.events["till.checkout.stop"].metadata}
    assert fields | {"result": "result"} == fields
    assert fields["item"] == fields["customer"] == fields["order"] == "string"
    opened = catalog.events["till.opened"]
    assert [use.key for use in opened.measurements if use.key != "system_time"] == ["cash"]
    text = path.read_text()
    assert "tea" in text
    assert "Ada" not in text
    assert "secret" not in text


@pytest.mark.thorough
def test_draft_includes_events_that_first_occur_while_it_watches(
    start, shop, tmp_path: Path
) -> None:
    cookie = "--cookie-file", str(shop.cookie_file)
    drafter = start(
        "beam", "draft", shop.name, *cookie, "--seconds", "4", "--output", str(tmp_path / "new")
    )
    drafter.wait_for_stderr("Watching them")
    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([till, 'gate-2'], #{cash => 2}, #{}),
            timer:sleep(20), Run() end))
    """)
    assert drafter.process.wait(WAIT_TIMEOUT_S) == 0
    shop.evaluate("exit(whereis(customer), kill)")

    text = (tmp_path / "new" / "till.yaml").read_text()
    assert '"till.gate-2": till.gate_2' in text
    assert "measurements: [cash]" in text


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["watch", "shop"], 2, "invalid node name 'shop': expected NAME@HOST"),
        (["export"], 2, "specify either nodes or --file"),
        (["export", "a@127.0.0.1", "--file", "x"], 2, "specify either nodes or --file"),
        (["export", "--file", "none.yaml"], 4, "no such file: none.yaml"),
        (["events", "a@127.0.0.1", "--tls-key", "x"], 2, "needs --tls-ca-file"),
        (["events", "a@127.0.0.1", "--tls-ca-file", "x", "--tls-key", "x"], 2, "--tls-certificate"),
        (["export", "a@127.0.0.1", "--endpoint", "nowhere"], 3, "'nowhere'"),
        (["watch", "a@127.0.0.1", "--cookie-file", "none"], 3, "cannot read the cookie file none"),
        (
            ["export", "a@127.0.0.1", "--cookie-file", "none"],
            3,
            "a@127.0.0.1: cannot read the cookie",
        ),
        (["export", "a@127.0.0.1", "--catalog", "phoenx"], 3, "did you mean 'phoenix'?"),
        (["export", "a@127.0.0.1", "--catalog", "none.yaml"], 3, "a@127.0.0.1: none.yaml:1:1"),
    ],
)
def test_invalid_arguments_exit_with_an_error_message(
    arguments: list[str], code: int, message: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HELIOGRAPH_BEAM_COOKIE", COOKIE)

    result = CliRunner().invoke(root, ["beam", *arguments], prog_name="heliograph")

    assert result.exit_code == code
    assert message in result.stderr


@pytest.mark.medium
@pytest.mark.parametrize(
    ("node", "message"),
    [
        ("{}", None),
        ("{catalogs: [vm], events: [vm.memory]}", None),
        ("{catalogs: [vm], events: [vm.memori]}", "no event matches 'vm.memori'; did you mean"),
        ("{catalogs: [vm], names: {my.memory: vm.memori}}", "no event matches 'vm.memori'"),
        ("{catalogs: [ecto], names: {shop.query: ecto.query}}", None),
        ("{tls: {ca_file: none.pem}}", "none.pem: No such file"),
        ("{tls: {ca_file: nodes.yaml}}", "nodes.yaml: "),
    ],
)
def test_check_validates_a_file_without_connecting(
    node: str, message: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HELIOGRAPH_BEAM_COOKIE", COOKIE)
    path = tmp_path / "nodes.yaml"
    path.write_text(f"nodes: {{shop@127.0.0.1: {node}}}")

    result = CliRunner().invoke(root, ["beam", "export", "--check", "--file", str(path)])

    assert result.exit_code == (0 if message is None else 3)
    assert (message or "no errors") in result.stderr


def test_default_file_loads_and_invalid_files_are_rejected(tmp_path: Path) -> None:
    path = tmp_path / "nodes.yaml"
    path.write_text(DEFAULT)

    config = load(path)

    assert list(config.nodes) == ["shop@127.0.0.1", "jobs@127.0.0.1"]
    assert config.disk_buffer == tmp_path / "kept"
    assert config.nodes["jobs@127.0.0.1"].catalogs == ("oban", "vm")
    assert config.nodes["jobs@127.0.0.1"].cookie_file == tmp_path / "cookie"
    for text, message in (
        ("nodes: {shop: {}}", "nodes.yaml:1:9"),
        ("endpoint: x", "no nodes are configured"),
        ("nodes: {a@b: {tls: {key: x}}}", "ca_file"),
    ):
        path.write_text(text)
        with pytest.raises(ConfigError, match=message):
            load(path)


@pytest.mark.thorough
def test_example_prints_slow_checkouts(shop) -> None:
    program = [sys.executable, BEAM_EXAMPLES / "slow_checkouts.py", shop.name]
    environment = {"HELIOGRAPH_BEAM_COOKIE": COOKIE, "ERL_EPMD_PORT": str(shop.epmd_port)}
    with subprocess.Popen(
        program, stdout=subprocess.PIPE, text=True, env={**os.environ, **environment}
    ) as process:
        try:
            assert process.stdout.readline() == "observing shop@127.0.0.1\n"
            shop.evaluate('shop:checkout(<<"rum">>, 1), shop:checkout(<<"tea">>, 120)')
            line = process.stdout.readline()
            while line.startswith("rum took"):  # on a busy machine, this checkout is slow too
                assert line != "rum took 0.0 s\n"
                line = process.stdout.readline()
            assert line.startswith("tea took ")
            process.send_signal(signal.SIGINT)
            assert process.wait(WAIT_TIMEOUT_S) == 0
        finally:
            process.kill()


@pytest.mark.thorough
@pytest.mark.parametrize("options", [[], ["--json"]])
def test_watch_exits_when_its_output_is_closed(start, shop, options: list[str]) -> None:
    watcher = start("beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), *options)
    watcher.wait_for_stderr("Observing")

    watcher.process.stdout.close()

    assert watcher.process.wait(WAIT_TIMEOUT_S) == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_sighup_keeps_the_endpoint_option(start, shop, collector, tmp_path: Path) -> None:
    collect_command, url = collector
    file = tmp_path / "nodes.yaml"
    common = f"cookie_file: {shop.cookie_file}\nendpoint: http://127.0.0.1:{free_port()}\n"
    file.write_text(f"{common}nodes: {{shop@127.0.0.1: {{catalogs: [finch]}}}}")
    exporter = start("beam", "export", "--file", str(file), "--endpoint", url)
    exporter.wait_for_stderr("is observed: finch")

    file.write_text(f"{common}nodes: {{shop@127.0.0.1: {{catalogs: [phoenix]}}}}")
    exporter.process.send_signal(signal.SIGHUP)
    exporter.wait_for_stderr("is observed: phoenix")
    replay(shop, "phoenix", "GET /slow")

    assert any("phoenix.endpoint" in line for line in collect_command.process.stdout)
    assert exporter.terminate() == 0


@pytest.mark.thorough
def test_sighup_rejects_a_file_that_would_be_rejected_at_startup(
    start, shop, tmp_path: Path
) -> None:
    file = tmp_path / "nodes.yaml"
    valid = f"""
        cookie_file: {shop.cookie_file}
        endpoint: http://127.0.0.1:{free_port()}
        nodes: {{shop@127.0.0.1: {{catalogs: [ecto]}}}}
    """
    file.write_text(valid)
    exporter = start("beam", "export", "--file", str(file))
    exporter.wait_for_stderr("is observed: ecto")

    mistakes = [("[ecto]", "[ekto]"), ("http:", "ftp:"), ("/cookie", "/none")]
    for number, mistake in enumerate(mistakes, 1):
        file.write_text(valid.replace(*mistake))
        exporter.process.send_signal(signal.SIGHUP)
        exporter.wait_for_stderr("keeping the previous one", count=number)
    file.write_text(f"{valid}    health: 127.0.0.1:0")
    exporter.process.send_signal(signal.SIGHUP)

    assert "is not observed" not in exporter.wait_for_stderr("`health` takes effect")


def test_node_options_are_reported_as_ignored_with_a_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HELIOGRAPH_BEAM_COOKIE", COOKIE)
    path = tmp_path / "nodes.yaml"
    path.write_text("nodes: {shop@127.0.0.1: {}}")
    options = ["--check", "--file", str(path), "--standby", "--tls-ca-file", "ca.pem"]

    result = CliRunner().invoke(root, ["beam", "export", *options])

    assert result.exit_code == 0
    assert "ignoring --standby, --tls-ca-file" in result.stderr


@pytest.mark.thorough
def test_watch_reports_the_gap_that_a_new_event_name_causes(start, shop) -> None:
    watcher = start("beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), "till.**")
    assert "missed" not in watcher.wait_for_stderr("Observing")

    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([till, opened], #{}, #{}), timer:sleep(20), Run() end))
    """)
    stderr = watcher.wait_for_stderr("Observing", count=2)
    shop.evaluate("exit(whereis(customer), kill)")

    assert watcher.terminate() == 0
    assert "may be missed" in stderr


@pytest.mark.thorough
def test_watch_suggests_a_pattern_for_a_span_name(start, shop) -> None:
    options = "--cookie-file", str(shop.cookie_file), "--catalog", "phoenix"
    watcher = start("beam", "watch", shop.name, *options, "phoenix.router_dispatch")

    assert "'phoenix.router_dispatch.*'" in watcher.wait_for_stderr("Observing")
    assert watcher.terminate() == 0


def test_health_port_out_of_range_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "nodes.yaml"
    path.write_text("health: 127.0.0.1:80890\nnodes: {shop@127.0.0.1: {}}")

    with pytest.raises(ConfigError, match="invalid port 80890"):
        load(path)
