# SPDX-License-Identifier: Apache-2.0
"""The live page for telemetry that is received over OTLP."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from typing import Any
from urllib.parse import urlsplit

import pytest

from heliograph.apps.collect import Batch, SummaryPoint
from heliograph.apps.collect._page import ReceivedPage, panel_data
from heliograph.apps.collect._receiver import Address
from tests.support.http_client import http_get, http_request
from tests.support.otlp_samples import (
    SOURCE,
    build_histogram_point,
    build_log,
    build_metric,
    build_number_point,
    build_span,
)


def latest(page: ReceivedPage) -> dict[str, list[Any]]:
    items: dict[str, list[Any]] = {}
    for topic, _, item in json.loads(http_get(f"{page.url}latest"))["items"]:
        items.setdefault(topic, []).append(item)
    return items


def test_received_telemetry_is_shown() -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.take(Batch())
        page.take(
            Batch(spans=(build_span("a", name="order", status="error", status_message="gone"),))
        )
        page.take(Batch(logs=(build_log(event_name="shop.paid", severity=9),)))
        histogram = build_histogram_point((0, 100), (0.001,), sum=0.4, max=0.004)
        page.take(
            Batch(
                metrics=(
                    build_metric(build_number_point(3), name="n"),
                    build_metric(histogram, kind="histogram"),
                )
            )
        )

        items = latest(page)
        assert [(item["name"], item["failure"]) for item in items["trace"]] == [("order", "gone")]
        assert [item["name"] for item in items["log"]] == ["shop.paid"]
        assert len(items["series"]) == 2
        assert [item["name"] for item in items["head"][0]["workers"]] == ["shop"]
        assert "<title>heliograph" in http_get(page.url)


@pytest.mark.medium
def test_summary_shows_the_quantiles_of_its_sender() -> None:
    point = SummaryPoint({}, start=1, time=2, count=4, sum=1.0, quantiles=((0.5, 0.2), (0.99, 0.4)))

    shown = panel_data.metric(build_metric(point, kind="summary"), point)

    assert (shown["count"], shown["p50"], shown["p99"]) == (4, 0.2, 0.4)


def test_processes_are_identified_by_instance_id_or_pid() -> None:
    """A collector may forward the data of several processes in one batch."""
    resources: list[dict[str, Any]] = [
        {"service.instance.id": "0b6d2c9a-5f0e-4c52-8a54-1f4f5c0e7a11", "process.pid": 1},
        {"service.instance.id": "7d1f7a30-93a1-4f0b-b6c0-52a9f1f2c3d4", "process.pid": 1},
        {"process.pid": 4711},
    ]
    spans = (
        build_span(
            f"{number}" * 16,
            trace_id=f"{number}" * 32,
            source=replace(SOURCE, resource={"service.name": "shop", **resource}),
        )
        for number, resource in enumerate(resources)
    )
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.take(Batch(spans=tuple(spans)))
        items = latest(page)
        names = {"shop:0b6d2c9a", "shop:7d1f7a30", "shop:4711"}
        assert {item["from"] for item in items["trace"]} == names
        workers = items["head"][0]["workers"]
        assert {item["name"] for item in workers} == names
        assert not [item for item in workers if item["ended"] or item["silent"]]
        choices = json.loads(http_get(f"{page.url}choices"))
        assert [item["name"] for item in choices] == ["process"]


@pytest.mark.medium
def test_page_recovers_from_a_corrupt_file_and_a_deleted_directory() -> None:
    batch = Batch(spans=(build_span("a", name="order"),))
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        file = page.history.file
        file.write_bytes(b"no database" * 1000)
        page.take(batch)
        assert latest(page)["head"][0]["trouble"] == f"{file} was corrupt and has been reset"

        shutil.rmtree(file.parent)
        page.take(batch)
        items = latest(page)
        assert ([item["name"] for item in items["trace"]], items["head"][0]["trouble"]) == (
            ["order"],
            "",
        )
    assert not file.parent.exists()


@pytest.mark.security
@pytest.mark.medium
def test_page_requires_the_token() -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        root, token = page.url.rstrip("/").rsplit("/", 1)
        assert len(token) >= 32
        assert "<title>heliograph" in http_get(page.url, headers={"Host": "shop.example"})
        assert "<title>heliograph" in http_get(f"{root}/{token}")
        assert latest(page)["head"]
        assert http_get(f"{root}/latest", headers={"Authorization": f"Bearer {token}"})
        for path in ("", "latest"):
            assert http_request(f"{root}/{path}").status == 401
        for path in (f"{token[:-1]}/", f"{token}x/latest"):
            assert http_request(f"{root}/{path}").status == 403


@pytest.mark.medium
def test_address_in_use_raises_oserror() -> None:
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        port = urlsplit(page.url).port
        second_page = ReceivedPage(Address("127.0.0.1", port))
        with pytest.raises(OSError, match="the page cannot be served at"):
            second_page.__enter__()


def build_request(number, resource, **overrides):
    """Return a batch with one request from the process that `resource` describes."""
    source = replace(SOURCE, resource={"service.name": "shop", **resource})
    return Batch(spans=(build_span("a", trace_id=f"{number:032x}", source=source, **overrides),))


@pytest.mark.medium
def test_dropped_count_accumulates_across_batches():
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.take(build_request(1, {}, start=2**63, end=2**63))
        page.take(build_request(2, {}))
        page.history.file.write_bytes(b"no database" * 1000)
        page.take(build_request(3, {}))
        page.take(build_request(4, {}))

        assert latest(page)["head"][0]["dropped"] == 2


@pytest.mark.medium
def test_new_version_with_the_same_process_id_is_a_deploy():
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.take(build_request(1, {"service.version": "1.0"}))
        page.take(build_request(2, {"service.version": "1.1"}, status="error"))

        (service,) = page.history.changes()
        assert service["version"] == "1.1"
        assert [change["kind"] for change in service["changes"]] == ["new"]


@pytest.mark.medium
@pytest.mark.parametrize(
    "prefix", ["checkout-service-7d9f8b6c5d-worker-", "0192f3a4-5b6c-7d8e-9f01-23456789abc"]
)
def test_instance_ids_with_a_common_prefix_are_separate_processes(prefix):
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        for number in (1, 2):
            page.take(build_request(number, {"service.instance.id": f"{prefix}{number}"}))

        assert len(latest(page)["head"][0]["workers"]) == 2


@pytest.mark.medium
def test_second_remote_worker_is_not_a_restart():
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        for pid in (99_000_001, 99_000_002):  # no local process has such an ID
            page.take(build_request(pid, {"process.pid": pid}))

        assert page.history.changes() == []


@pytest.mark.security
def test_items_name_the_values_that_arrived_unmasked() -> None:
    attributes = {"api_key": "hunter2", "dsn": "Host=db;PWD=hunter2", "cookie": "***"}
    with ReceivedPage(Address("127.0.0.1", 0)) as page:
        page.take(Batch(spans=(build_span("a", attributes=attributes),)))
        page.take(Batch(logs=(build_log(attributes=attributes), build_log(body="paid"))))
        page.take(Batch(metrics=(build_metric(build_number_point(3, **attributes)),)))

        items = latest(page)
        trace = http_get(f"{page.url}trace?id={items['trace'][0]['id']}")

    shown = [*json.loads(trace)["spans"], *items["log"], *items["series"]]
    marks = [item["attributes"].get("arrived unmasked", "") for item in shown]
    assert sorted(marks) == ["", *["api_key, dsn"] * 3]
    assert "hunter2" not in str(shown)
