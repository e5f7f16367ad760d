# SPDX-License-Identifier: Apache-2.0
"""The node options `span_names` and `quiet_spans`, with recorded events."""

from __future__ import annotations

from collections import Counter

import pytest
from click.testing import CliRunner

from heliograph._cli.exit_codes import ExitCode
from heliograph._cli.root import root
from heliograph.apps._beam import load
from tests.beam.erlang_nodes import BEAM_EXAMPLES
from tests.beam.recordings import exporting, replay

pytestmark = [pytest.mark.anyio, pytest.mark.medium]

HOUSEKEEPING = ("oban.plugin", "oban.notifier.notify", "oban.peer.election")


@pytest.mark.parametrize(
    ("options", "span_count"),
    [
        ({}, 23),
        ({"quiet_spans": HOUSEKEEPING}, 0),
        ({"quiet_spans": HOUSEKEEPING, "span_names": {"oban.plugin": "{plugin}"}}, 0),
        ({"quiet_spans": HOUSEKEEPING, "span_names": {"oban.plugin": "plugin"}}, 0),
    ],
)
async def test_quiet_spans_omit_idle_traces_but_not_metrics(shop, options, span_count) -> None:
    async with exporting(shop, "oban", "ecto", **options) as collector:
        replay(shop, "oban-idle")

    assert len(collector.spans) == span_count
    queries = collector.metric("db.client.operation.duration").points
    assert sum(point.count for point in queries) == 16


@pytest.mark.parametrize(
    ("query_result", "ending"), [("{error, closed}", "stop"), ("ok", "exception")]
)
async def test_quiet_trace_with_a_failure_is_exported_whole(shop, query_result, ending) -> None:
    async with exporting(shop, "oban", "ecto", quiet_spans=HOUSEKEEPING) as collector:
        shop.evaluate(f"""
            telemetry:execute([oban, plugin, start], #{{}}, #{{}}),
            [telemetry:execute([shop, repo, query], #{{total_time => 1}}, #{{result => Result}})
             || Result <- [ok, {query_result}]],
            telemetry:execute([oban, plugin, {ending}], #{{duration => 5}}, #{{}})
        """)

    assert [span.name for span in collector.spans] == ["ecto.query", "ecto.query", "oban.plugin"]


async def test_quiet_span_inside_another_trace_is_exported(shop) -> None:
    async with exporting(shop, "oban", "ecto", quiet_spans=("oban.notifier.notify",)) as collector:
        replay(shop, "oban-idle")

    notifications = [span for span in collector.spans if span.name == "oban.notifier.notify"]
    assert [span.parent_id is not None for span in notifications] == [True] * 3


async def test_server_span_is_named_after_its_route(shop) -> None:
    span_names = {"phoenix.endpoint": "{method} {route}"}
    async with exporting(shop, "phoenix", span_names=span_names) as collector:
        replay(shop, "phoenix", "GET /orders/1", "GET /nope/SECRETpath", "GET /boom", "GET /exits")

    names = [span.name for span in collector.spans if span.kind == "server"]
    assert names == ["GET /orders/:id", "GET", "GET /boom", "GET /exits"]


@pytest.mark.thorough
@pytest.mark.parametrize("sensitive", [False, True])
async def test_example_exports_the_same_with_detected_and_listed_catalogs(
    start_node, sensitive: bool
) -> None:
    [example] = load(BEAM_EXAMPLES / "nodes.yaml").nodes.values()
    options = {"span_names": example.span_names, "quiet_spans": example.quiet_spans}
    node = start_node()
    node.evaluate("""
        [{application:load({application, Name, []}), application:start(Name)}
         || Name <- [phoenix, ecto, oban, finch]]
    """)
    exports = []
    for catalogs in [(), ("phoenix", "ecto", "oban", "finch")]:
        async with exporting(node, *catalogs, sensitive=sensitive, **options) as collector:
            replay(node, "phoenix")
            replay(node, "oban-idle")
        names = {span.name for span in collector.spans}
        assert {"GET /orders/:id", "query orders"} <= names
        assert names.isdisjoint({"oban.job", "oban.plugin"})
        assert ("SECRET" in repr(collector.batches)) == sensitive
        spans = Counter((span.name, *sorted(span.attributes)) for span in collector.spans)
        logs = Counter((log.event_name, *sorted(log.attributes)) for log in collector.logs)
        metrics = {metric.name for metric in collector.metrics if not metric.name.startswith("vm.")}
        exports.append((spans, logs, metrics))

    detected, listed = exports
    assert detected == listed


@pytest.mark.parametrize(
    ("arguments", "key_term"),
    [
        (["--quiet-span", "oban.plugn"], "'oban.plugin'"),
        (["--quiet-span", "oban.plugin", "--catalog", "vm"], "unknown span"),
        (["--span-name", "oban.jb", "{worker}"], "'oban.job'"),
        (["--span-name", "oban.job", "{wroker}"], "'wroker'"),
        (["--span-name", "phoenix.endpoint", "{path}"], "sensitive"),
    ],
)
def test_invalid_span_option_is_rejected(arguments: list[str], key_term: str) -> None:
    result = CliRunner(env={"HELIOGRAPH_BEAM_COOKIE": "secret"}).invoke(
        root, ["beam", "export", "shop@127.0.0.1", "--check", *arguments]
    )

    assert result.exit_code == ExitCode.INVALID
    assert key_term in result.output
