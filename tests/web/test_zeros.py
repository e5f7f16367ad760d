# SPDX-License-Identifier: Apache-2.0
"""Known series start at zero on `/metrics`, and a zero never stands in for a real total."""

from __future__ import annotations

import errno
import json
import sys

import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from heliograph import metrics
from heliograph.catalog import Catalog, load_text
from heliograph.metrics._shared.worker_totals import Totals
from heliograph.metrics._zeros import MAX_ZERO_SERIES
from tests.support.exporting import exporting, run_script
from tests.support.scraping import parse_samples, scrape, scrape_text

FIELDS = {
    "grain": {"type": "string", "brief": "Grain", "attribute": "grain", "values": ["rye", "oats"]},
    "belt": {"type": "int", "brief": "Belt", "attribute": "belt", "values": [1, 2]},
    "shift": {"type": "string", "brief": "Shift", "attribute": "shift", "values": ["day"]},
    "bin": {"type": "int", "brief": "Bin", "values": [*range(MAX_ZERO_SERIES + 1)]},
    "farm": {"type": "string", "brief": "Farm", "attribute": "farm"},
    "wait": {"type": "float", "unit": "s", "brief": "Time waited"},
}
JAMMED = {
    "brief": "The mill jammed",
    "measurements": ["wait?"],
    "metadata": ["grain", "belt", "shift?", "bin", "farm"],
    "log": False,
}
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs multiprocess metrics")


def mill_text(**options):
    """Return a catalog with the metric `mill.jams`, which is a counter by default."""
    metric = {"brief": "Jams", "instrument": "counter", "event": "mill.jammed", **options}
    emptied = {"brief": "A bin was emptied", "metadata": ["grain"]}
    catalog = {"catalog": "mill", "version": "1.0.0", "brief": "A mill", "fields": FIELDS}
    catalog["events"] = {"mill.jammed": JAMMED, "mill.emptied": emptied}
    catalog["spans"] = {"mill.grind": {"brief": "A sack is ground"}}
    return json.dumps(catalog | {"metrics": {"mill.jams": metric}})


def mill(**options):
    return Catalog([load_text(mill_text(**options))])


def jam(app, grain="rye", **measurements):
    metadata = {"grain": grain, "belt": 1, "bin": 0, "farm": "north"}
    app.telemetry.execute("mill.jammed", measurements, metadata)


@pytest.fixture(params=["single", pytest.param("shared", marks=posix_only)])
def mode(request, tmp_path):
    """The arguments of `configure` for one process, or for workers with a shared directory."""
    return {"multiprocess_dir": tmp_path / "m"} if request.param == "shared" else {}


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [""]),
        ({"tags": ["grain"]}, ['{grain="rye"}', '{grain="oats"}']),
        ({"tags": ["shift"]}, ['{shift="day"}', ""]),
        (
            {"tags": ["grain", "belt"], "keep": {"belt": 2, "farm": "north"}},
            ['{grain="rye",belt="2"}', '{grain="oats",belt="2"}'],
        ),
        ({"tags": ["grain"], "drop": {"grain": "rye"}}, ['{grain="oats"}']),
        (
            {"tags": ["grain"], "drop": {"grain": "rye", "farm": "north"}},
            ['{grain="rye"}', '{grain="oats"}'],
        ),
        ({"event": "mill.grind", "tags": ["error.type"]}, [""]),
        ({"event": "mill.grind.exception"}, [""]),
        ({"alert": {"above": 0}}, [""]),
        ({"event": "mill.grind.exception", "tags": ["error.type"]}, []),
        ({"tags": ["grain", "farm"]}, []),
        ({"tags": ["bin"]}, []),
        ({"tags": ["grain"], "cardinality_limit": 1}, []),
        ({"tags": ["grain"], "expired_by": "mill.emptied"}, []),
        ({"alert": {"below": 1}}, []),
        ({"alert": {"when": "stalled"}}, []),
        ({"instrument": "sum", "measurement": "wait", "monotonic": False}, []),
        ({"instrument": "last_value", "measurement": "wait"}, []),
    ],
)
def test_catalog_determines_the_series_that_start_at_zero(collector, options, expected):
    with exporting(collector, mill(**options)):
        assert scrape("mill_") == {f"mill_jams_total{labels}": 0 for labels in expected}


@pytest.mark.parametrize(
    "options",
    [
        {"tags": ["belt"]},
        {"instrument": "sum", "measurement": "wait"},
        {"instrument": "summary", "measurement": "wait"},
        {"instrument": "histogram", "measurement": "wait", "buckets": [1, 5]},
        {"instrument": "histogram", "measurement": "wait", "buckets": [-1, 5]},
        {"instrument": "histogram", "measurement": "wait", "buckets": "exponential"},
    ],
)
def test_first_event_continues_the_series_that_were_zero(collector, mode, options):
    def mill_samples():
        families = text_string_to_metric_families(scrape_text(openmetrics=True))
        samples = [sample for family in families for sample in family.samples]
        return {(s.name, *s.labels.items()): s.value for s in samples if "mill_" in s.name}

    with exporting(collector, mill(**options), **mode) as app:
        before = mill_samples()
        jam(app, wait=2.0)
        after = mill_samples()

    assert set(before.values()) == {0}
    assert before.keys() == after.keys()
    assert any(after.values())


def test_skipped_measurement_leaves_the_zero(collector, mode):
    definitions = [
        metrics.counter("depot.parcels", event="depot.sent"),
        metrics.summary("depot.sent.weight", unit="kg"),
    ]
    with exporting(collector, metrics=definitions, **mode) as app:
        app.telemetry.execute("depot.sent", {})

        assert scrape("depot_")["depot_sent_weight_kg_count"] == 0


def test_definitions_without_tags_start_at_zero(collector, mode):
    definitions = [
        metrics.counter("depot.orders", event="depot.ordered"),
        metrics.sum("depot.sent.weight", unit="g"),
        metrics.counter("depot.tagged", event="depot.ordered", tags=["country"]),
        metrics.counter("depot.computed", event="depot.ordered", tags=dict),
        metrics.counter("depot.failures", event="depot.pack.exception", tags=["error.type"]),
        metrics.sum("depot.moved.stock", monotonic=False),
        metrics.last_value("depot.queue.length"),
    ]
    with exporting(collector, metrics=definitions, **mode):
        assert scrape("depot_") == {"depot_orders_total": 0, "depot_sent_weight_grams_total": 0}


def test_built_in_catalogs_get_no_zeros(collector):
    with exporting(collector):
        assert scrape("modb") == scrape("partisan") == scrape("gateway") == {}


@pytest.mark.parametrize("temporality", ["cumulative", "delta"])
def test_zeros_are_not_exported(collector, temporality):
    with exporting(collector, mill(tags=["grain"]), temporality=temporality) as app:
        assert len(scrape("mill_")) == 2
        jam(app)

    assert [point.value for point in collector.metric("mill.jams").points] == [1]


def test_zero_does_not_hide_the_events_of_another_dispatcher(collector):
    with exporting(collector, mill()), exporting(collector, mill()) as second:
        jam(second)

        assert scrape("mill_") == {"mill_jams_total": 1}


def test_zero_does_not_hide_events_in_the_overflow_series(collector):
    with exporting(collector, mill(tags=["grain"], cardinality_limit=2)) as app:
        for grain in "rye", "spelt", "oats":
            jam(app, grain)

        assert 0 not in scrape("mill_").values()


@posix_only
def test_restart_shows_the_stored_total(collector, tmp_path):
    with exporting(collector, mill(), multiprocess_dir=tmp_path / "m") as app:
        jam(app)
    with exporting(collector, mill(), multiprocess_dir=tmp_path / "m"):
        assert scrape("mill_") == {"mill_jams_total": 1}


@posix_only
def test_stored_total_that_no_running_worker_declares_is_absent(collector, tmp_path):
    options = {"multiprocess_dir": tmp_path / "m", "undeclared": "export"}
    with exporting(collector, mill(), **options) as app:
        jam(app)
    with exporting(collector, "heliograph", **options) as other:
        other.flush()  # takes over the slot, without declaring the metric
        with exporting(collector, mill(), **options):
            assert scrape("mill_") == {}


@posix_only
def test_other_releases_instrument_gets_no_zeros(collector, tmp_path):
    gauge = mill(instrument="last_value", measurement="wait", tags=["grain"])
    with exporting(collector, gauge, multiprocess_dir=tmp_path / "m") as app:
        jam(app, wait=2.0)
        with exporting(collector, mill(tags=["grain"]), multiprocess_dir=tmp_path / "m"):
            assert list(scrape("mill_").values()) == [2]


@posix_only
@pytest.mark.parametrize("code", [errno.EMFILE, errno.EIO])
def test_unreadable_totals_get_no_zeros(collector, tmp_path, monkeypatch, code):
    def fail(*_):
        raise OSError(code, "can't read")

    with exporting(collector, mill(), multiprocess_dir=tmp_path / "m") as app:
        jam(app)
    with (
        exporting(collector, mill(), multiprocess_dir=tmp_path / "m"),
        monkeypatch.context() as patch,
    ):
        patch.setattr(Totals, "collect", fail)

        assert "mill_" not in scrape_text()


SCRAPING = """
import sys
from heliograph import otel, web
otel.configure("none", catalogs=[sys.argv[1], "heliograph"] if sys.argv[1] else None)
exec(sys.argv[2])
request = {"REQUEST_METHOD": "GET", "PATH_INFO": "/metrics"}
print(b"".join(web.wsgi()(request, lambda *_: None)).decode())
"""


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("argument", "listed", "statement", "expected"),
    [
        ("", "", "", {}),
        ("mill", "", "", {"mill_jams_total": 0}),
        ("", "mill", "", {"mill_jams_total": 0}),
        ("", "", "import mill.events", {"mill_jams_total": 0}),
    ],
)
def test_installed_catalog_needs_to_be_listed_or_imported(
    tmp_path, argument, listed, statement, expected
):
    (tmp_path / "mill").mkdir()
    (tmp_path / "mill/__init__.py").touch()
    (tmp_path / "mill/mill.yaml").write_text(mill_text())
    (tmp_path / "mill/events.py").write_text(generate(tmp_path, "mill/mill.yaml"))
    metadata = tmp_path / "mill-1.0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: mill\nVersion: 1.0\n")
    (metadata / "entry_points.txt").write_text("[heliograph.catalogs]\nmill = mill:mill.yaml\n")

    completed = run_script(SCRAPING, argument, statement, cwd=tmp_path, HELIOGRAPH_CATALOGS=listed)

    assert parse_samples(completed.stdout, "mill_") == expected
    assert completed.stderr == ""


@pytest.mark.thorough
def test_standalone_module_of_a_library_gets_no_zeros(tmp_path):
    (tmp_path / "mill.yaml").write_text(mill_text(tags=["grain"]))
    (tmp_path / "mill_events.py").write_text(generate(tmp_path, "mill.yaml", "--standalone"))
    statement = "import mill_events; mill_events.JAMMED(grain='rye', belt=1, bin=0, farm='north')"

    completed = run_script(SCRAPING, "", statement, cwd=tmp_path)

    assert parse_samples(completed.stdout, "mill_") == {'mill_jams_total{grain="rye"}': 1}


@pytest.mark.thorough
def test_scrape_succeeds_after_a_module_has_replaced_a_pickled_catalog(tmp_path):
    for name, tags in ("old", ["grain"]), ("new", []):
        (tmp_path / name).mkdir()
        (tmp_path / name / "mill.yaml").write_text(mill_text(tags=tags))
        (tmp_path / name / "mill_events.py").write_text(generate(tmp_path / name, "mill.yaml"))
    dump = "import mill_events, pickle; print(pickle.dumps(mill_events.JAMMED))"
    pickled = run_script(dump, cwd=tmp_path / "old").stdout
    statements = (
        f"import pickle; jammed = pickle.loads({pickled})\n"
        "jammed.execute({}, dict(grain='rye', belt=1, bin=0, farm='north'))\n"
        "sys.path.append('new'); import mill_events"
    )

    completed = run_script(SCRAPING, "", statements, cwd=tmp_path)

    assert parse_samples(completed.stdout, "mill_") == {'mill_jams_total{grain="rye"}': 1}


def generate(directory, *arguments):
    script = "from heliograph._cli import main; main()"
    return run_script(script, "catalog", "python", *arguments, cwd=directory).stdout
