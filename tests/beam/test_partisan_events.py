# SPDX-License-Identifier: Apache-2.0
"""The events of Erlang's Partisan, emitted by a real node that doesn't run Partisan itself."""

from __future__ import annotations

import pytest

from heliograph import Error, metrics
from heliograph.beam import _catalogs as catalogs
from heliograph.catalog import PatternError, load
from heliograph.catalog._mapping.exported import otel_instrument
from heliograph.testing import capture
from tests.beam.recordings import replay
from tests.support.timeouts import WAIT_TIMEOUT_S

PEER = "peer_node => 'n2@host', channel => undefined"
ADDRESS = "listen_addr => #{ip => {127,0,0,1}, port => 10200}"
NODE_SPEC = "#{name => 'n2@host', listen_addrs => [], channels => #{}}"
SOCKET = "socket => {partisan_peer_socket, port, gen_tcp, inet, false}"
SOCKET_STATISTICS = (
    "recv_cnt => 8, recv_oct => 729, send_cnt => 9, send_oct => 1339, send_pend => 0"
)

# The measurements and metadata of each event. Partisan adds `node` to all of them.
VERSION_6_EVENTS = {
    "channel.configured": ("max => 4", "channel => undefined, channel_opts => #{parallelism => 4}"),
    "connection.client.heartbeat": (f"latency => 305, {SOCKET_STATISTICS}", f"{PEER}, {ADDRESS}, {SOCKET}"),
    "connection.server.heartbeat": (f"latency => 195, {SOCKET_STATISTICS}", f"{PEER}, {SOCKET}"),
    "connection.client.connect": ("latency => 8", f"{PEER}, {ADDRESS}, result => error"),
    "socket.server.handshake": ("latency => 15", "result => error, reason => {tls_alert, {unknown_ca, \"text\"}}"),
    "connection.server.auth": ("count => 1", "result => ok, method => hmac_secret, channel_binding => none"),
    "connection.up": ("count => 1", f"{PEER}, {ADDRESS}"),
    "connection.down": ("count => 1", f"{PEER}, reason => normal"),
    "channel.connections": ("size => 3, target => undefined", PEER),
    "connection.overload": ("message_queue_len => 10", "channel => data, high_watermark => 10"),
    "rpc.overload": ("inflight => 5", "max => 5"),
    "membership.changed": ("added => 2, removed => 1, total => 4", "version => 7"),
    "hyparview.view.size": ("active => 5, passive => 24", ""),
    "hyparview.active_view.peer_added": ("count => 1", f"peer_node => {NODE_SPEC}"),
    "broadcast.interior_load": ("value => 2", "group => news, engine => partisan_thicket_engine"),
    "causal.backlog": ("buffered => 6, order_buffer_size => 3, max_attempts => 1", "label => orders"),
}  # fmt: skip
POLLED_EVENTS = {
    "partisan.membership.members",
    "partisan.membership.peer.reachability",
    "partisan.membership.peer.expired",
    "partisan.connection.connections",
    "partisan.connection.expired",
}


def emit(erlang_node, event: str, measurements: str, metadata: str) -> None:
    """Emit the event `partisan.EVENT` on a node, given the contents of its two maps."""
    atoms = event.replace(".", ", ")
    expression = f"[partisan, {atoms}], #{{{measurements}}}, #{{{metadata}}}#{{node => 'n1@host'}}"
    assert erlang_node.evaluate(f"telemetry:execute({expression})") == "ok"


@pytest.mark.medium
@pytest.mark.anyio
async def test_recorded_version_5_events_conform_and_feed_the_latency_metric(shop) -> None:
    async with shop.connect() as node:
        catalog = await node.catalog("partisan")
        aggregate = metrics.Aggregate(metrics.from_catalog(catalog), telemetry=node.telemetry)
        aggregate.attach()
        with capture("partisan.**", telemetry=node.telemetry) as events:
            async with node.events(catalog):
                replay(shop, "partisan")

    assert [event.event for event in events] == [
        *["partisan.connection.client.heartbeat"] * 6,
        *["partisan.channel.configured"] * 6,
    ]
    for event in events:
        del event.measurements["system_time"]  # the observer adds it to every point event
        assert catalog.check(event.event, event.measurements, event.metadata) == []
    [latency] = [metric for metric in aggregate.collect() if metric.name.startswith("partisan.")]
    seconds = {tuple(point.attributes.values()): point.sum for point in latency.points}
    assert len(seconds) == 6
    assert seconds["e2@127.0.0.1", "e1@127.0.0.1", "undefined"] == pytest.approx(0.001)


# The recording has no heartbeats of incoming connections.
@pytest.mark.anyio
@pytest.mark.parametrize("spelling", ["hearbeat", "heartbeat"])
@pytest.mark.parametrize("is_python_catalog", [False, True])
async def test_heartbeat_arrives_in_nanoseconds_with_its_peer(
    shop, spelling: str, is_python_catalog: bool
) -> None:
    catalog = load("partisan") if is_python_catalog else "partisan"
    async with shop.connect() as node, node.events(catalog):
        with capture(telemetry=node.telemetry) as events:
            emit(shop, f"connection.server.{spelling}", "latency => 305", f"{PEER}, {SOCKET}")
            event = await events.until(
                "partisan.connection.server.heartbeat", timeout=WAIT_TIMEOUT_S
            )

    assert event.measurements["latency"] == 305_000_000
    assert event.metadata == {"node": "n1@host", "peer": "n2@host", "channel": "undefined"}


@pytest.mark.medium
@pytest.mark.anyio
async def test_version_6_events_conform_to_the_catalog_and_feed_its_metrics(shop) -> None:
    async with shop.connect() as node:
        catalog = await node.catalog("partisan")
        aggregate = metrics.Aggregate(metrics.from_catalog(catalog), telemetry=node.telemetry)
        aggregate.attach()
        with capture("partisan.**", telemetry=node.telemetry) as events:
            async with node.events(catalog):
                for name, (measurements, metadata) in VERSION_6_EVENTS.items():
                    emit(shop, name, measurements, metadata)
                await events.until("partisan.causal.backlog", timeout=WAIT_TIMEOUT_S)

    by_name = {event.event: event for event in events}
    assert by_name.keys() == set(catalog.select("partisan.**")) - POLLED_EVENTS
    for event in events:
        del event.measurements["system_time"]  # the observer adds it to every point event
        assert catalog.check(event.event, event.measurements, event.metadata) == []
    assert by_name["partisan.connection.client.connect"].metadata["result"] == Error(None)
    assert by_name["partisan.hyparview.active_view.peer_added"].metadata["peer"] == "n2@host"
    points = {
        metric.name.removeprefix("partisan."): metric.points[0] for metric in aggregate.collect()
    }
    assert points.keys() == {
        name.removeprefix("partisan.")
        for name, metric in catalog.metrics.items()
        if metric.catalog == "partisan" and not POLLED_EVENTS.issuperset(metric.events)
    }
    assert points["connection.latency"].sum == pytest.approx(0.5)
    assert points["connection.latency"].attributes == {
        "partisan.node.name": "n1@host",
        "partisan.peer.name": "n2@host",
        "partisan.channel.name": "undefined",
    }
    assert points["socket.connect.duration"].sum == pytest.approx(0.008)
    assert "error.type" in points["socket.connect.duration"].attributes
    assert points["socket.handshake.duration"].attributes["error.type"] == "tls_alert"
    assert points["membership.channel.sockets"].value == 3
    assert points["membership.neighbor.count"].value == 5
    assert points["membership.peer.joins"].value == 2
    assert points["membership.peer.leaves"].value == 1


@pytest.mark.medium
def test_shared_metrics_are_exported_identically_by_python_and_erlang_nodes() -> None:
    def describe(metric):
        attributes = [tag.attribute for tag in metric.tags]
        shape = otel_instrument(metric), metric.unit, metric.buckets, attributes, metric.error_type
        return metric.catalog, metric.brief, shape

    python_metrics = load("partisan").metrics
    erlang_metrics = catalogs.read("partisan").metrics
    shared = python_metrics.keys() & erlang_metrics.keys()

    assert "partisan.connection.latency" in shared
    for name in shared:
        assert describe(erlang_metrics[name]) == describe(python_metrics[name])


@pytest.mark.medium
def test_pattern_for_events_of_python_nodes_is_ignored_with_a_warning(caplog) -> None:
    catalog = catalogs.read("partisan")

    selected = catalogs.select(catalog, ["partisan.queue.**", "partisan.connection.up"], {})

    assert selected == ["partisan.connection.up"]
    assert "'partisan.queue.**'" in caplog.text
    with pytest.raises(PatternError):
        catalogs.select(catalog, ["partisan.qeue.**"], {})
