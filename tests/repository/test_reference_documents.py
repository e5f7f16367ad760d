# SPDX-License-Identifier: Apache-2.0
"""The Partisan and ModBoss catalogs match the reference documents and fill in their gaps.

The documents are prose in different formats, so each has its own parser. The manual's page that
compares the events with their originals is checked against both the documents and the catalogs.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import pytest

from heliograph.catalog import load
from tests.support.processes import REPOSITORY

if TYPE_CHECKING:
    from collections.abc import Iterable

    from heliograph.catalog._model import EventSpec, Use

REFERENCE = Path(__file__).parents[1] / "data" / "reference"

# Names that the last line of the Partisan document spells differently from Partisan's source.
MISSPELT = {"plumbtree_broadcast": "plumtree_broadcast", "oustanding": "outstanding"}


@dataclass(frozen=True)
class Documented:
    """An event's documented fields. The list at the end of a document only has names."""

    name: str
    measurements: frozenset[str] = frozenset()
    metadata: frozenset[str] = frozenset()
    original_name: str = field(default="", compare=False)


def partisan() -> dict[str, Documented]:
    """The events of the Partisan document: its sections, its list and its last line."""
    text = (REFERENCE / "partisan-telemetry-events.md").read_text("utf-8")
    documented = {}
    for name in re.findall(r"^\* `\[([a-z_, ]+)\]`", text, re.MULTILINE):
        documented[_dotted(name)] = Documented(_dotted(name), original_name=f"[{name}]")
    *_, last_line = text.splitlines()
    group, *names = re.findall(r"[a-z_]+", last_line.partition("(")[0])
    for name in names:
        full = f"partisan.{MISSPELT.get(group, group)}.{MISSPELT.get(name, name)}"
        documented[full] = Documented(full, original_name=f"{group} {name}")
    for section in re.split(r"^###? ", text, flags=re.MULTILINE):
        head = re.match(r"\[([a-z_, ]+)\]\n", section)
        if head is not None:
            measurements, metadata = re.findall(r"```erlang\n(.*?)```", section, re.DOTALL)
            name = _dotted(head[1])
            documented[name] = Documented(
                name, _erlang_keys(measurements), _erlang_keys(metadata), f"[{head[1]}]"
            )
    return documented


def modboss() -> dict[str, Documented]:
    """The events of the ModBoss document."""
    text = (REFERENCE / "modboss-telemetry-events.md").read_text("utf-8")
    events = re.findall(
        r"# Event\n +\[([a-z_:, ]+)\]\n"
        r"\s+# Measurements\n +%\{(.*?)\}\n"
        r"\s+# Metadata:?\n +%\{(.*?)\}\n",
        text,
        re.DOTALL,
    )
    documented = {}
    for name, measurements, metadata in events:
        event = _dotted(name.replace(":", ""))
        documented[event] = Documented(
            event, _elixir_keys(measurements), _elixir_keys(metadata), f"[{name}]"
        )
    return documented


def _dotted(atoms: str) -> str:
    return ".".join(atom.strip() for atom in atoms.split(","))


def _erlang_keys(term: str) -> frozenset[str]:
    """The keys of the outermost map; those of the maps within it are values."""
    keys = set()
    depth = 0
    for bracket, key in re.findall(r"([{}\[\]])|(\w+) =>", term):
        if bracket:
            depth += 1 if bracket in "{[" else -1
        elif depth == 1:
            keys.add(key)
    return frozenset(keys)


def _elixir_keys(body: str) -> frozenset[str]:
    return frozenset(re.findall(r"^ *(\w+): ", body, re.MULTILINE))


PARTISAN = partisan()
MODBOSS = modboss()

HEARTBEATS = ("partisan.connection.client.heartbeat", "partisan.connection.server.heartbeat")


def keys(uses: Iterable[Use]) -> frozenset[str]:
    return frozenset(use.key for use in uses)


def required(uses: Iterable[Use]) -> frozenset[str]:
    return frozenset(use.key for use in uses if use.required)


@pytest.fixture(scope="module")
def partisan_events() -> dict[str, EventSpec]:
    return dict(load("partisan").events)


@pytest.fixture(scope="module")
def modboss_events() -> dict[str, EventSpec]:
    return dict(load("modboss").events)


class TestTheParsers:
    def test_parser_finds_thirty_partisan_events(self) -> None:
        assert len(PARTISAN) == 30
        assert "partisan.queue.undelivered.bytes" in PARTISAN
        assert "partisan.plumtree_broadcast.outstanding" in PARTISAN
        assert "partisan.plumtree_broadcast.all_members" in PARTISAN

    def test_parser_finds_twelve_modboss_events(self) -> None:
        assert len(MODBOSS) == 12
        assert {name.rpartition(".")[2] for name in MODBOSS} == {"start", "stop", "exception"}

    def test_parser_ignores_nested_keys(self) -> None:
        assert PARTISAN["partisan.channel.configured"] == Documented(
            "partisan.channel.configured", frozenset({"count"}), frozenset({"name", "config"})
        )

    def test_parser_finds_the_measurements_of_a_read(self) -> None:
        assert MODBOSS["modboss.read.stop"].measurements == {
            "duration",
            "monotonic_time",
            "batches",
            "total_attempts",
            "objects_requested",
            "addresses_read",
            "gap_addresses_read",
            "largest_gap",
        }


# Node-wide counts, unlike `connections`, which is per peer and channel.
POLLED = ("monitors", "new", "outstanding", "owners")


class TestPartisan:
    def test_every_documented_event_is_catalogued(
        self, partisan_events: dict[str, EventSpec]
    ) -> None:
        assert PARTISAN.keys() <= partisan_events.keys()

    @pytest.mark.parametrize("documented", PARTISAN.values(), ids=PARTISAN)
    def test_event_requires_the_documented_fields(
        self, documented: Documented, partisan_events: dict[str, EventSpec]
    ) -> None:
        event = partisan_events[documented.name]

        assert documented.measurements <= required(event.measurements)
        assert documented.metadata <= required(event.metadata)

    @pytest.mark.parametrize("name", PARTISAN)
    def test_event_without_documented_measurements_has_one(
        self, name: str, partisan_events: dict[str, EventSpec]
    ) -> None:
        assert required(partisan_events[name].measurements)

    def test_every_event_requires_the_node_field(
        self, partisan_events: dict[str, EventSpec]
    ) -> None:
        without = [n for n, e in partisan_events.items() if "node" not in required(e.metadata)]

        assert without == []

    @pytest.mark.parametrize("name", HEARTBEATS)
    def test_heartbeat_measures_latency_in_nanoseconds(
        self, name: str, partisan_events: dict[str, EventSpec]
    ) -> None:
        units = {use.key: use.field.unit for use in partisan_events[name].measurements}

        assert units == {"latency": "ns"}

    @pytest.mark.medium
    @pytest.mark.parametrize("name", HEARTBEATS)
    def test_misspelled_heartbeat_is_an_alias(self, name: str) -> None:
        catalog = load("partisan")
        misspelt = name.replace("heartbeat", "hearbeat")

        assert catalog.events[misspelt].alias_of == name
        assert list(catalog.select(misspelt)) == [name]
        assert keys(catalog.events[misspelt].metadata) == keys(catalog.events[name].metadata)

    @pytest.mark.parametrize(
        ("name", "measurements", "metadata"),
        [
            ("membership.peer.channel.down", {"count", "sockets"}, {"peer", "channel", "reason"}),
            ("socket.open", {"count"}, {"listen_addr"}),
            ("socket.connect", {"count", "duration"}, {"peer", "channel", "result"}),
            ("socket.recv", {"count", "bytes"}, {"peer", "channel"}),
            ("socket.send", {"count", "bytes"}, {"peer", "channel"}),
            ("socket.close", {"count", "duration"}, {"side", "reason", "peer", "channel"}),
            ("socket.tag_msg", {"count", "bytes"}, {"tag", "direction", "peer", "channel"}),
            ("connection.client.heartbeat", {"latency"}, {"peer", "channel"}),
            ("connection.server.heartbeat", {"latency"}, {"peer", "channel"}),
            ("connection.connections", {"count"}, {"peer", "channel"}),
            *((f"connection.{what}", {"count"}, set()) for what in POLLED),
            *(
                (f"queue.{queue}.{what}", {what}, {"peer", "channel"})
                for queue in ("unacknowledged", "retransmitted", "undelivered", "delivered")
                for what in ("count", "bytes")
            ),
            ("plumtree_broadcast.outstanding", {"count"}, set()),
            ("plumtree_broadcast.neweagers", {"count"}, {"root"}),
            ("plumtree_broadcast.lazy_sets", {"count"}, {"root"}),
            ("plumtree_broadcast.all_members", {"count"}, set()),
        ],
    )
    def test_catalog_specifies_details_that_the_document_leaves_open(
        self,
        name: str,
        measurements: set[str],
        metadata: set[str],
        partisan_events: dict[str, EventSpec],
    ) -> None:
        event = partisan_events[f"partisan.{name}"]

        assert keys(event.measurements) == measurements
        assert keys(event.metadata) >= {"node", *metadata}

    def test_frames_never_become_log_events(self, partisan_events: dict[str, EventSpec]) -> None:
        frames = [f"partisan.socket.{name}" for name in ("recv", "send", "tag_msg")]

        assert [partisan_events[name].log for name in frames] == [False, False, False]


class TestModboss:
    def test_every_documented_event_is_catalogued(
        self, modboss_events: dict[str, EventSpec]
    ) -> None:
        assert MODBOSS.keys() <= modboss_events.keys()

    @pytest.mark.parametrize("documented", MODBOSS.values(), ids=MODBOSS)
    def test_event_requires_exactly_the_documented_fields(
        self, documented: Documented, modboss_events: dict[str, EventSpec]
    ) -> None:
        event = modboss_events[documented.name]

        assert required(event.measurements) == documented.measurements
        # The document omits the fields that the telemetry library adds to every span.
        assert required(event.metadata) - {"telemetry_span_context"} == documented.metadata

    def test_operations_and_callbacks_are_client_spans(self) -> None:
        spans = load("modboss").spans

        kinds = {spans[name.removesuffix(".start")].kind for name in MODBOSS if "start" in name}
        assert kinds == {"client"}

    @pytest.mark.parametrize("key", ["context", "result"])
    def test_caller_data_is_not_an_attribute(
        self, key: str, modboss_events: dict[str, EventSpec]
    ) -> None:
        event = modboss_events["modboss.read.stop"]

        assert [use.field.attribute for use in event.metadata if use.key == key] == [None]


@pytest.mark.parametrize(
    ("catalog", "mark", "originals"),
    [
        ("partisan", "(original Partisan event)", {*PARTISAN, *HEARTBEATS}),
        ("modboss", "(original ModBoss span)", set(MODBOSS)),
    ],
)
def test_briefs_mark_exactly_the_original_events(
    catalog: str, mark: str, originals: set[str]
) -> None:
    events = load(catalog).events.values()

    assert {event.name for event in events if mark in event.brief} == originals


class Row(NamedTuple):
    """A row of the page that compares the events with their originals."""

    original_name: str
    name: str
    emitted_when: str
    differences: str

    @property
    def added_keys(self) -> frozenset[str]:
        """The keys in the sentence of the form "Adds `a`, `b`."."""
        sentence = re.search(r"Adds [^.]*", self.differences)
        return frozenset(re.findall(r"`(\w+)`", sentence[0]) if sentence else ())


def page_section(heading: str) -> str:
    page = (REPOSITORY / "docs/reference/events/origins.md").read_text("utf-8")
    return page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]


def table_rows(text: str) -> list[Row]:
    """The rows of all tables in the text, without their headers."""
    rows = []
    for body in re.findall(r"(?m)^\| --- .*\n((?:\|.*\n)+)", text):
        for line in body.splitlines():
            original_name, name, when, differences = map(str.strip, line.strip("|").split("|"))
            rows.append(Row(original_name.strip("`"), name.strip("`"), when, differences))
    return rows


def all_keys(event: EventSpec) -> frozenset[str]:
    return keys(event.measurements) | keys(event.metadata)


DOCUMENTED = {"Partisan": PARTISAN, "ModBoss": MODBOSS}

# The keys that heliograph adds to all events of a component, which the rows don't repeat.
COMMON_KEYS = {
    "Partisan": {"node"},
    "ModBoss": {
        "telemetry_span_context",
        "server_address",
        "server_port",
        "network_transport",
        "network_protocol",
        "unit_id",
    },
}


@pytest.fixture(scope="module")
def events(
    partisan_events: dict[str, EventSpec], modboss_events: dict[str, EventSpec]
) -> dict[str, EventSpec]:
    return partisan_events | modboss_events


class TestComponentsPage:
    @pytest.mark.parametrize("component", DOCUMENTED)
    def test_each_documented_event_has_one_row_with_both_names(self, component: str) -> None:
        rows = table_rows(page_section(component))

        assert sorted((row.original_name, row.name) for row in rows) == sorted(
            (event.original_name, event.name) for event in DOCUMENTED[component].values()
        )
        assert all(row.emitted_when and row.differences for row in rows)

    @pytest.mark.parametrize("component", DOCUMENTED)
    def test_rows_list_exactly_the_keys_that_the_catalog_adds(
        self, component: str, events: dict[str, EventSpec]
    ) -> None:
        expected = {}
        for name, documented in DOCUMENTED[component].items():
            added = all_keys(events[name]) - documented.measurements - documented.metadata
            if name.endswith(".exception"):  # the page says once that it may have the keys of stop
                span = name.removesuffix(".exception")
                added -= all_keys(events[f"{span}.stop"]) - all_keys(events[f"{span}.start"])
            expected[name] = added - COMMON_KEYS[component]

        assert {row.name: row.added_keys for row in table_rows(page_section(component))} == expected

    @pytest.mark.parametrize("component", DOCUMENTED)
    def test_common_keys_are_named_above_the_tables(
        self, component: str, events: dict[str, EventSpec]
    ) -> None:
        introduction = page_section(component).partition("\n|")[0]

        assert COMMON_KEYS[component] <= set(re.findall(r"`(\w+)`", introduction))
        for name in DOCUMENTED[component]:
            assert COMMON_KEYS[component] <= all_keys(events[name])

    def test_gauges_table_has_exactly_the_polled_events(self, events: dict[str, EventSpec]) -> None:
        gauges = page_section("Partisan").partition("\n### Gauges\n")[2]

        assert {row.name for row in table_rows(gauges)} == {
            name for name in PARTISAN if "poll_with" in (events[name].note or "")
        }
