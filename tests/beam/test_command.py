# SPDX-License-Identifier: Apache-2.0
"""`heliograph beam`, as a process beside real nodes and a real collector."""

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

from heliograph.apps.beam import DEFAULT, load
from heliograph.catalog import ConfigError
from heliograph.catalog import load as load_catalog
from heliograph.cli.root import root
from heliograph.store.inspection import inspect_buffer
from tests.beam.erlang_nodes import AWAIT_HANDLER_REMOVAL, BEAM_EXAMPLES, COOKIE
from tests.support.http_client import http_get
from tests.support.ports import free_port
from tests.support.timeouts import WAIT_TIMEOUT_S
from tests.support.waiting import wait_until

SOAK = Path(__file__).parent / "soak.yaml"


class Running:
    """A command that runs, and what it has printed."""

    def __init__(self, process: subprocess.Popen[str], errors: Path) -> None:
        self.process = process
        self.errors = errors

    def until(self, text: str, count: int = 1) -> str:
        """Wait until standard error has this text so often."""
        read = self.errors.read_text
        wait_until(lambda: read().count(text) >= count, process=self.process, describe=read)
        return read()

    def documents(self) -> Iterator[dict]:
        """Lines of JSON, as they come."""
        return map(json.loads, self.process.stdout)

    def end(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(WAIT_TIMEOUT_S)


@pytest.fixture
def start(shop, tmp_path: Path):
    """Starts commands: `start("beam", "watch", shop.name)`."""
    with ExitStack() as stack:

        @contextmanager
        def running(errors: Path, *arguments: str):
            with errors.open("w") as written:
                process = subprocess.Popen(
                    [sys.executable, "-m", "heliograph", *arguments],
                    stdout=subprocess.PIPE,
                    stderr=written,
                    text=True,
                    env={**os.environ, "ERL_EPMD_PORT": str(shop.epmd_port)},
                )
            try:
                yield Running(process, errors)
            finally:
                process.kill()
                process.communicate()

        def begin(*arguments: str) -> Running:
            errors = tmp_path / f"{len(list(tmp_path.iterdir()))}.txt"
            return stack.enter_context(running(errors, *arguments))

        yield begin


@pytest.fixture
def collector(start) -> tuple[Running, str]:
    """A collector that prints what arrives, and its address."""
    found = start("collect", "--http", "127.0.0.1:0", "--grpc", "off", "--json")
    return found, f"http://{next(found.documents())['http']}"


@pytest.mark.thorough
def test_watch_shows_events_as_they_happen(start, shop) -> None:
    watching = start(
        "beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), "--catalog", "phoenix",
        "phoenix.router_dispatch.*", "shop.**", "shop.cart.emptied",
    )  # fmt: skip
    watching.until("events of shop@127.0.0.1")

    shop.evaluate(
        'web:request(<<"7">>), telemetry:execute([shop, cart, emptied], #{items => 2}, #{who => 1})'
    )

    shown = [watching.process.stdout.readline().split() for _ in range(3)]
    assert [line[0] for line in shown] == sorted(line[0] for line in shown)
    lines = [line[1:] for line in shown]
    # The request runs in a process of its own. Erlang keeps the order of one process's messages alone.
    emptied = lines.pop(["shop.cart.emptied" in line for line in lines].index(True))
    assert emptied == ["shop.cart.emptied", "items=2", "keys=who"]
    assert [line[0].rpartition(".")[2] for line in lines] == ["start", "stop"]
    assert lines[0][:3] == [
        "phoenix.router_dispatch.start",
        "conn__method=GET",
        "route=/orders/:id",
    ]
    assert watching.end() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_watch_shows_nothing_but_what_its_patterns_select(start, shop) -> None:
    watching = start(
        "beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), "shop.cart.emptied"
    )
    watching.until("Observing 1 events of shop@127.0.0.1")

    shop.evaluate("telemetry:execute([shop, cart, emptied], #{items => 2}, #{})")

    assert "shop.cart.emptied" in watching.process.stdout.readline()
    assert watching.end() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.slow
def test_watch_finds_events_that_nothing_declares_or_handles(start, shop) -> None:
    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([shop, cart, emptied], #{items => 2}, #{}),
            timer:sleep(20), Run() end))
    """)
    watching = start("beam", "watch", shop.name, "--cookie-file", str(shop.cookie_file), "shop.*.*")

    assert "shop.cart.emptied" in watching.process.stdout.readline()

    shop.evaluate("exit(whereis(customer), kill)")
    assert watching.end() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
@pytest.mark.parametrize("patterns", [["shop.**"], []])
def test_watch_shows_events_that_begin_later(start, shop, patterns: list[str]) -> None:
    cookie = "--cookie-file", str(shop.cookie_file), "--catalog", "finch"
    watching = start("beam", "watch", shop.name, *cookie, *patterns)
    watching.until("events of shop@127.0.0.1")  # none of them is the shop's

    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([shop, cart, emptied], #{items => 2}, #{}),
            timer:sleep(20), Run() end))
    """)

    assert "shop.cart.emptied" in watching.process.stdout.readline()
    shop.evaluate("exit(whereis(customer), kill)")
    assert watching.end() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_export_survives_restarts_of_the_node(start, shop, start_node, collector) -> None:
    received, endpoint = collector
    store = start_node("store")
    exporting = start(
        "beam", "export", store.name, "--cookie-file", str(shop.cookie_file),
        "--endpoint", endpoint, "--catalog", "phoenix", "--catalog", "ecto",
    )  # fmt: skip

    exporting.until("store@127.0.0.1 is observed: phoenix, ecto")
    # The second request never ends, and the third one's process does. Events wait for 3 ms to leave
    # together.
    store.evaluate("""
        web:request(<<"1">>),
        telemetry:execute([phoenix, router_dispatch, start], #{}, #{route => <<"/stuck">>}),
        spawn(fun() ->
            telemetry:execute([phoenix, router_dispatch, start], #{},
                #{route => <<"/killed">>, telemetry_span_context => make_ref()}),
            timer:sleep(100), exit(broken) end),
        timer:sleep(500)
    """)
    store.kill()
    exporting.until("has closed the connection; retrying")
    gone = time.time_ns()
    # An exporter that finds the node still booting reconnects once its libraries have started, and
    # would miss a request in between.
    exporting.process.send_signal(signal.SIGSTOP)
    again = start_node("store")
    exporting.process.send_signal(signal.SIGCONT)
    exporting.until("is observed: phoenix", 2)
    again.evaluate('web:request(<<"2">>)')
    documents = []
    for each in received.documents():  # the restarted node cannot end it any more
        documents.append(each)
        if each["kind"] == "span" and "heliograph.orphan" in each["attributes"]:
            break
    stuck = documents.pop()
    assert stuck["attributes"]["http.route"] == "/stuck"
    assert stuck["end"] < gone
    of_killed = [each for each in documents if "/killed" in str(each.get("attributes"))]
    documents = [each for each in documents if each not in of_killed]
    (killed,) = [each for each in of_killed if each["kind"] == "span"]
    assert killed["attributes"]["error.type"] == "broken"
    assert killed["end"] < stuck["end"]
    assert exporting.end() == 0
    received.process.send_signal(signal.SIGINT)

    documents += received.documents()
    spans = [each for each in documents if each["kind"] == "span"]
    assert sorted(span["name"] for span in spans) == sorted(
        ["phoenix.endpoint", "phoenix.router_dispatch", "ecto.query"] * 2
    )
    assert len({span["trace_id"] for span in spans}) == 2
    assert {span["resource"]["service.name"] for span in spans} == {"store"}
    assert {span["resource"]["service.instance.id"] for span in spans} == {store.name}
    logs = [each["event_name"] for each in documents if each["kind"] == "log"]
    assert logs[0] == logs[-1] == "beam.node.connected"
    assert set(logs[1:-1]) == {"beam.node.lost"}


@pytest.mark.slow
def test_libraries_that_start_later_are_observed_then(start, shop, start_node) -> None:
    young = start_node("young")
    exporting = start(
        "beam", "export", young.name, "--cookie-file", str(shop.cookie_file),
        "--endpoint", f"http://127.0.0.1:{free_port()}",
    )  # fmt: skip
    exporting.until("young@127.0.0.1 is observed: vm\n")

    young.evaluate("application:load({application, finch, [{vsn, []}]}), application:start(finch)")

    exporting.until("young@127.0.0.1 is observed: finch, vm\n")


@pytest.mark.thorough
def test_sensitive_values_are_exported_on_request(start, shop, collector, tmp_path: Path) -> None:
    received, endpoint = collector
    file = tmp_path / "nodes.yaml"
    node = f"{{catalogs: [phoenix], sensitive: true, cookie_file: {shop.cookie_file}}}"
    file.write_text(f"endpoint: {endpoint}\nnodes: {{{shop.name}: {node}}}\n")
    exporting = start("beam", "export", "--file", str(file))
    exporting.until("shop@127.0.0.1 is observed: phoenix")

    shop.evaluate('web:request(<<"7">>), web:failure()')
    assert exporting.end() == 0
    received.process.send_signal(signal.SIGINT)

    attributes = {}
    for document in received.documents():
        attributes |= document["attributes"] if document["kind"] in {"span", "log"} else {}
    assert attributes["url.path"] == "/orders/7"
    assert attributes["exception.message"] == "a secret"


@pytest.mark.slow
def test_a_file_is_read_again_and_health_is_answered(
    start, shop, start_node, tmp_path: Path
) -> None:
    start_node("late")
    file = tmp_path / "nodes.yaml"
    common = f"cookie_file: {shop.cookie_file}\nhealth: 127.0.0.1:0\nendpoint: http://127.0.0.1:{free_port()}\n"
    file.write_text(f"{common}nodes: {{shop@127.0.0.1: {{catalogs: [ecto]}}}}")
    exporting = start("beam", "export", "--file", str(file))
    address = exporting.until("listening on ").partition("listening on ")[2].split()[0]
    exporting.until("shop@127.0.0.1 is observed: ecto")

    file.write_text("nodes: 7")
    exporting.process.send_signal(signal.SIGHUP)
    exporting.until("Cannot reload the configuration")
    file.write_text(
        f"{common}nodes: {{late@127.0.0.1: {{catalogs: [finch]}}, gone@127.0.0.1: {{}}}}"
    )
    exporting.process.send_signal(signal.SIGHUP)
    exporting.until("late@127.0.0.1 is observed: finch")
    exporting.until("has no node 'gone'")

    state = json.loads(http_get(f"{address}/health"))
    assert state["ready"]
    assert {name: each["connected"] for name, each in state["nodes"].items()} == {
        "late@127.0.0.1": True,
        "gone@127.0.0.1": False,
    }
    assert exporting.end() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.thorough
def test_two_exporters_of_a_node_say_so_and_a_replica_can_wait(start, start_node, tmp_path) -> None:
    till = start_node("till")

    def export(*arguments: str) -> Running:
        cookie = "--cookie-file", str(till.cookie_file)
        options = "--catalog", "finch", "--endpoint", f"http://127.0.0.1:{free_port()}"
        return start("beam", "export", till.name, *cookie, *options, *arguments)

    replica = export("--standby")
    replica.until("is observed: finch")
    waiting = export("--standby")
    waiting.until("standing by until that exporter disconnects")
    other = export()
    other.until("is also observed by another exporter")
    replica.until("is also observed by another exporter")

    assert replica.end() == other.end() == 0
    waiting.until("is observed: finch")
    assert "also observed by another exporter" not in waiting.errors.read_text()
    assert waiting.end() == 0


@pytest.mark.slow
def test_a_gateway_exports_the_events_of_nodes_beside_its_devices(start, shop, collector, tmp_path):
    received, endpoint = collector
    file = tmp_path / "gateway.yaml"
    node = f"{{catalogs: [finch], cookie_file: {shop.cookie_file}}}"
    file.write_text(
        f"devices: {{}}\nbeam: {{{shop.name}: {node}}}\notlp: {{endpoint: '{endpoint}', delay: 0.2}}\nkeep: false\n"
    )
    gateway = start("gateway", str(file))
    gateway.until("shop@127.0.0.1 is observed: finch")

    shop.evaluate("web:call()")

    spans = (each for each in received.documents() if each["kind"] == "span")
    assert {next(spans)["name"] for _ in range(2)} == {"finch.request", "finch.recv"}
    assert gateway.end() == 0
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"


@pytest.mark.slow
def test_a_killed_export_leaves_its_spans_to_the_next(start, shop, collector, tmp_path) -> None:
    received, endpoint = collector
    file = tmp_path / "nodes.yaml"
    text = f"disk_buffer: kept\nnodes: {{{shop.name}: {{catalogs: [finch], cookie_file: {shop.cookie_file}}}}}"
    file.write_text(f"endpoint: http://127.0.0.1:{free_port()}\n{text}")
    exporting = start("beam", "export", "--file", str(file))
    exporting.until("shop@127.0.0.1 is observed: finch")
    shop.evaluate("web:call()")
    kept = tmp_path / "kept" / shop.name
    wait_until(lambda: sum(each.waiting["traces"].items for each in inspect_buffer(kept)) >= 2)
    exporting.process.kill()

    file.write_text(f"endpoint: {endpoint}\n{text}")
    again = start("beam", "export", "--file", str(file))

    spans = (each for each in received.documents() if each["kind"] == "span")
    assert {next(spans)["name"] for _ in range(2)} == {"finch.request", "finch.recv"}
    assert again.end() == 0


@pytest.mark.thorough
@pytest.mark.parametrize("disk_buffer", ["disk_buffer: kept", ""])
def test_unexported_events_of_a_killed_exporter_are_reported(
    start, shop, collector, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, disk_buffer: str
) -> None:
    monkeypatch.setenv("OTEL_BLRP_SCHEDULE_DELAY", "3600000")  # nothing is stored or sent before
    received, endpoint = collector
    file = tmp_path / "nodes.yaml"
    node = f"{{catalogs: [{SOAK}], events: [soak.step], cookie_file: {shop.cookie_file}}}"
    file.write_text(
        f"endpoint: {endpoint}\nhealth: 127.0.0.1:0\n{disk_buffer}\nnodes: {{{shop.name}: {node}}}\n"
    )
    step = "[telemetry:execute([soak, step], #{{}}, #{{number => N}}) || N <- {}]"

    exporting = start("beam", "export", "--file", str(file))
    address = exporting.until("listening on ").partition("listening on ")[2].split()[0]
    exporting.until("is observed: soak")
    shop.evaluate(step.format("[1, 2, 3]"))
    wait_until(lambda: _executed(address, shop.name) >= 3)
    exporting.process.kill()
    assert shop.evaluate(AWAIT_HANDLER_REMOVAL) == "gone"
    again = start("beam", "export", "--file", str(file))
    again.until("is observed: soak")
    shop.evaluate(step.format("[4]"))
    assert again.end() == 0
    received.process.send_signal(signal.SIGINT)

    documents = list(received.documents())
    logs = {each["event_name"]: each["attributes"] for each in documents if each["kind"] == "log"}
    assert logs["beam.events.missed"]["beam.event.count"] == 3
    assert logs["soak.step"]["soak.number"] == 4
    [total] = [each for each in documents if each.get("name") == "soak.steps"]
    assert total["value"] == 4  # the node has gone on counting


def _executed(address: str, node: str) -> int:
    state = json.loads(http_get(f"{address}/health"))
    return state["nodes"][node].get("events", {}).get("executed", 0)


@pytest.mark.thorough
def test_events_lists_what_a_node_executes(start, shop, tmp_path) -> None:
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

    for _ in range(50):  # on a busy machine the node may have no turn for two seconds
        out, _ = start("beam", "events", *arguments).process.communicate(timeout=WAIT_TIMEOUT_S)
        document = json.loads(out)
        if len(document["events"]) == 3:
            break
    shop.evaluate("exit(whereis(customer), kill)")

    assert list(document) == ["version", "command", "node", "events"]
    events = {each.pop("name"): each for each in document["events"]}
    assert all(event.pop("executed") > 0 for event in events.values())
    assert events == {
        "shop.cart.emptied": {"handlers": 0, "catalog": None},
        "shop.repo.query": {"handlers": 0, "catalog": "ecto"},
        "shop.till.opened": {"handlers": 0, "catalog": "shop"},
    }
    assert shop.evaluate("erlang:trace_info({telemetry, execute, 3}, traced)") == "{traced,false}"


@pytest.mark.slow  # it looks for names first
def test_draft_writes_the_catalog_of_a_nodes_own_events(start, shop, tmp_path: Path) -> None:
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
    folder = tmp_path / "drafts"
    drafting = start(
        "beam", "draft", shop.name, "--cookie-file", str(shop.cookie_file), "--seconds", "2",
        "--output", str(folder),
    )  # fmt: skip
    assert drafting.process.wait(WAIT_TIMEOUT_S) == 0
    shop.evaluate("exit(whereis(customer), kill)")

    [path] = folder.iterdir()
    catalog = load_catalog(path)
    assert path.name == "till.yaml"
    assert {*catalog.spans} == {"till.checkout", "till.drawer"}
    assert "till.closed" in catalog.events
    first, *says = path.read_text().partition("# Drafted")[0].splitlines()
    assert "Add this to the `beam export` file" in first
    names = "\n".join(line.removeprefix("# ") for line in says)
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
def test_a_draft_has_events_that_begin_while_it_watches(start, shop, tmp_path: Path) -> None:
    cookie = "--cookie-file", str(shop.cookie_file)
    drafting = start(
        "beam", "draft", shop.name, *cookie, "--seconds", "4", "--output", str(tmp_path / "new")
    )
    drafting.until("Watching them")
    shop.evaluate("""
        register(customer, spawn(fun Run() ->
            telemetry:execute([till, 'gate-2'], #{cash => 2}, #{}),
            timer:sleep(20), Run() end))
    """)
    assert drafting.process.wait(WAIT_TIMEOUT_S) == 0
    shop.evaluate("exit(whereis(customer), kill)")

    text = (tmp_path / "new" / "till.yaml").read_text()
    assert '"till.gate-2": till.gate_2' in text
    assert "measurements: [cash]" in text


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (["watch", "shop"], 2, "invalid node name 'shop': expected NAME@HOST"),
        (["export"], 2, "specify either nodes or --file"),
        (["export", "a@127.0.0.1", "--file", "x"], 2, "specify either nodes or --file"),
        (["export", "--file", "none.yaml"], 4, "no such file: none.yaml"),
        (["events", "a@127.0.0.1", "--tls-key", "x"], 2, "needs --tls-ca-file"),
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
def test_bad_arguments_get_one_message(
    arguments: list[str], code: int, said: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HELIOGRAPH_BEAM_COOKIE", COOKIE)

    result = CliRunner().invoke(root, ["beam", *arguments], prog_name="heliograph")

    assert result.exit_code == code
    assert said in result.stderr


@pytest.mark.parametrize(
    ("node", "said"),
    [
        ("{}", None),
        ("{catalogs: [vm], events: [vm.memory]}", None),
        ("{catalogs: [vm], events: [vm.memori]}", "no event matches 'vm.memori'; did you mean"),
        ("{catalogs: [vm], names: {my.memory: vm.memori}}", "no event matches 'vm.memori'"),
        ("{catalogs: [ecto], names: {shop.query: ecto.query}}", None),
        ("{tls: {ca_file: none.pem}}", "No such file"),
    ],
)
def test_a_file_is_checked_without_its_nodes(
    node: str, said: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HELIOGRAPH_BEAM_COOKIE", COOKIE)
    path = tmp_path / "nodes.yaml"
    path.write_text(f"nodes: {{shop@127.0.0.1: {node}}}")

    result = CliRunner().invoke(root, ["beam", "export", "--check", "--file", str(path)])

    assert result.exit_code == (0 if said is None else 3)
    assert (said or "no errors") in result.stderr


def test_the_default_file_is_sound_and_a_faulty_one_is_located(tmp_path: Path) -> None:
    path = tmp_path / "nodes.yaml"
    path.write_text(DEFAULT)

    config = load(path)

    assert list(config.nodes) == ["shop@127.0.0.1", "jobs@127.0.0.1"]
    assert config.disk_buffer == tmp_path / "kept"
    assert config.nodes["jobs@127.0.0.1"].catalogs == ("oban", "vm")
    assert config.nodes["jobs@127.0.0.1"].cookie_file == tmp_path / "cookie"
    for text, said in (
        ("nodes: {shop: {}}", "nodes.yaml:1:9"),
        ("endpoint: x", "no nodes are configured"),
        ("nodes: {a@b: {tls: {key: x}}}", "ca_file"),
    ):
        path.write_text(text)
        with pytest.raises(ConfigError, match=said):
            load(path)


@pytest.mark.thorough
def test_the_example_prints_what_is_slow(shop) -> None:
    program = [sys.executable, BEAM_EXAMPLES / "slow_checkouts.py", shop.name]
    environment = {"HELIOGRAPH_BEAM_COOKIE": COOKIE, "ERL_EPMD_PORT": str(shop.epmd_port)}
    with subprocess.Popen(
        program, stdout=subprocess.PIPE, text=True, env={**os.environ, **environment}
    ) as process:
        try:
            assert process.stdout.readline() == "observing shop@127.0.0.1\n"
            shop.evaluate('shop:checkout(<<"rum">>, 1), shop:checkout(<<"tea">>, 120)')
            line = process.stdout.readline()
            while line.startswith("rum took"):  # on a busy machine it is slow, too
                assert line != "rum took 0.0 s\n"
                line = process.stdout.readline()
            assert line.startswith("tea took ")
            process.send_signal(signal.SIGINT)
            assert process.wait(WAIT_TIMEOUT_S) == 0
        finally:
            process.kill()
