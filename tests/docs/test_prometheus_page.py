# SPDX-License-Identifier: Apache-2.0
"""Run each recipe of the Prometheus guide, and check the names that it lists."""

from __future__ import annotations

import re
import sys
from contextlib import suppress

import pytest

from heliograph import metrics
from heliograph.catalog._mapping.prometheus_names import metric_name
from heliograph.metrics._aggregate import instrument_of
from tests.docs.page_runner import CODE_BLOCK, FILE_NAME_COMMENT
from tests.support.collectors import FakeCollector
from tests.support.exporting import PROCESS_TIMEOUT_S, run_script, running_app
from tests.support.http_client import http_request
from tests.support.ports import free_port
from tests.support.processes import EXAMPLES, REPOSITORY, run_process
from tests.support.scraping import parse_samples
from tests.support.waiting import wait_until

PAGE = (REPOSITORY / "docs/opentelemetry/prometheus.md").read_text("utf-8")
FILES = {
    name[1]: block
    for _, block in CODE_BLOCK.findall(PAGE)
    if (name := FILE_NAME_COMMENT.fullmatch(block.partition("\n")[0]))
}
PRINT_SCRAPE = """
from heliograph import web
print(web.scrape())
"""
TORNADO_SHOP = """
import asyncio, sys
from tornado.web import Application
import shop, views

class Handler(views.MetricsHandler):
    def get_current_user(self):
        return self.get_argument("user", None)

async def main():
    Application([("/metrics", Handler)], login_url="/login").listen(int(sys.argv[1]), "127.0.0.1")
    await asyncio.Event().wait()

shop.order()
asyncio.run(main())
"""
CATCH_ALL_ROUTE = """
@app.get("/{path:path}")
def front_end(path: str) -> str:
    return "the front end"
"""
# The guide's application needs ASGI, but gevent's workers only run WSGI.
WSGI_SHOP = """
from shop import order

def app(environ, start_response):
    start_response("200 OK", [])
    return [order().encode()]
"""
posix_only = pytest.mark.skipif(sys.platform == "win32", reason="runs POSIX servers")


@pytest.fixture
def metrics_port(tmp_path):
    """Save the page's files, with a free port and a temporary shared directory."""
    port = free_port()
    for name, text in FILES.items():
        local = text.replace("9464", str(port)).replace("/dev/shm/", f"{tmp_path}/shared-")
        (tmp_path / name).write_text(local, "utf-8")
    return port


def wait_for_samples(app, port, prefix, condition):
    """Scrape a port until its samples meet the condition."""

    def is_met():
        with suppress(OSError):  # nothing listens yet
            response = http_request(f"http://127.0.0.1:{port}/metrics")
            return condition(parse_samples(response.body.decode(), prefix))
        return False

    wait_until(is_met, timeout=PROCESS_TIMEOUT_S, process=app.process, describe=app.output)


@posix_only
@pytest.mark.thorough
@pytest.mark.usefixtures("metrics_port")
def test_route_starts_at_zero_and_counts(tmp_path):
    [line] = re.findall(r"(?m)^shop_orders_total.*\n", PAGE)
    with running_app("uvicorn shop:app --port {port}", cwd=tmp_path) as app:
        assert line in app.request("/metrics")
        app.request("/order")
        assert parse_samples(app.request("/metrics"), "shop_") == {"shop_orders_total": 1}


@posix_only
@pytest.mark.thorough
def test_scrapes_of_the_route_are_neither_traced_nor_counted(tmp_path):
    program = FILES["shop.py"].replace('"none",', "auto_instrument=True,") + CATCH_ALL_ROUTE
    (tmp_path / "shop.py").write_text(program, "utf-8")
    with (
        FakeCollector() as collector,
        running_app("uvicorn shop:app --port {port}", cwd=tmp_path, export_to=collector) as app,
    ):
        app.request("/order")
        for _ in range(5):
            text = app.request("/metrics")
        app.stop()

    assert re.findall(r"(?m)^http_server_\w*duration\w*_count.* (\S+)$", text) == ["1"]
    assert len({span.trace_id for span in collector.spans}) == 1


@posix_only
@pytest.mark.thorough
@pytest.mark.usefixtures("metrics_port")
def test_tornado_view_serves_plain_text_behind_its_login(tmp_path):
    (tmp_path / "server.py").write_text(TORNADO_SHOP, "utf-8")
    with running_app("python server.py {port}", cwd=tmp_path) as app:
        anonymous = http_request(f"http://127.0.0.1:{app.port}/metrics")
        response = http_request(f"http://127.0.0.1:{app.port}/metrics?user=prometheus")

    assert anonymous.status != 200
    assert response.headers["content-type"].startswith("text/plain")
    assert parse_samples(response.body.decode(), "shop_") == {"shop_orders_total": 1}


@posix_only
@pytest.mark.thorough
def test_script_serves_on_a_separate_port(tmp_path, metrics_port):
    with running_app("python importer.py", cwd=tmp_path) as app:
        wait_for_samples(app, metrics_port, "importer_", lambda found: any(found.values()))


@pytest.mark.thorough
@pytest.mark.usefixtures("metrics_port")
def test_catalog_values_start_at_zero(tmp_path):
    script = "from heliograph import otel; otel.configure('none')" + PRINT_SCRAPE
    output = run_script(script, cwd=tmp_path, HELIOGRAPH_CATALOGS="payments.yaml").stdout

    assert parse_samples(output, "payments_") == {
        'payments_declines_total{method="card"}': 0,
        'payments_declines_total{method="invoice"}': 0,
    }


@posix_only
@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "--preload", "-k gevent"])
def test_gunicorn_workers_serve_their_total(tmp_path, metrics_port, options):
    (tmp_path / "wsgi_shop.py").write_text(WSGI_SHOP, "utf-8")
    command = f"gunicorn wsgi_shop:app --bind 127.0.0.1:{{port}} {options}"
    with running_app(command, cwd=tmp_path) as app:
        for _ in range(20):
            app.request("/")
        wait_for_samples(app, metrics_port, "shop_", {"shop_orders_total": 20}.__eq__)


@posix_only
@pytest.mark.slow
def test_celery_worker_serves_the_total_of_its_pool(tmp_path, metrics_port):
    (tmp_path / "queue").mkdir()
    with (tmp_path / "tasks.py").open("a", encoding="utf-8") as module:
        module.write(
            'app.conf.broker_url = "filesystem://"\n'
            'FOLDERS = ["data_folder_in", "data_folder_out"]\n'
            'app.conf.broker_transport_options = dict.fromkeys(FOLDERS, "queue")\n'
        )
    with running_app("celery -A tasks worker --concurrency 4", cwd=tmp_path) as app:
        wait_for_samples(app, metrics_port, "mailer_", {"mailer_mails_total": 0}.__eq__)
        run_script("import tasks\nfor _ in range(8): tasks.send_mail.delay()", cwd=tmp_path)
        wait_for_samples(app, metrics_port, "mailer_", {"mailer_mails_total": 8}.__eq__)


REPLACED = """
from prometheus_client import Counter, Gauge, Histogram, disable_created_metrics, generate_latest
BUCKETS = [0.1, 1, 10]
disable_created_metrics()
ORDERS, CHECKOUT_SECONDS, QUEUE_LENGTH = {metrics}
ORDERS.labels("de").inc()
CHECKOUT_SECONDS.observe(0)
QUEUE_LENGTH.set(3)
print(generate_latest().decode())
"""


@pytest.mark.thorough
def test_replaced_metrics_have_the_series_of_prometheus_client(tmp_path):
    program = FILES["checkout.py"]
    replaced = REPLACED.format(metrics=", ".join(re.findall(r"(?m)^    # (\w+\(.*\))$", program)))
    before = parse_samples(run_script(replaced).stdout, "shop_")

    completed = run_script(program + PRINT_SCRAPE, cwd=tmp_path)

    after = parse_samples(completed.stdout, "shop_")
    assert after.keys() == before.keys()
    assert after["shop_queue_length"] == 3
    assert after['shop_orders_total{country="de"}'] == after["shop_checkout_seconds_count"] == 1
    assert 0 < after["shop_checkout_seconds_sum"] < PROCESS_TIMEOUT_S
    assert completed.stderr == ""


@pytest.mark.thorough
@pytest.mark.usefixtures("metrics_port")
@pytest.mark.parametrize(
    ("old", "new", "missing"),
    [
        ("", "", ""),
        ('"shop_orders"', '"shop_total_orders"', "shop_total_orders_total{country='de'}"),
        ('labels("de")', "labels(None)", "shop_orders_total{country='None'}"),
    ],
)
def test_comparison_lists_the_series_that_have_disappeared(tmp_path, old, new, missing):
    program = FILES["checkout.py"]
    replaced = REPLACED.format(metrics=", ".join(re.findall(r"(?m)^    # (\w+\(.*\))$", program)))
    before = run_script(replaced.replace("disable_created_metrics()", "").replace(old, new))
    after = run_script(f"import prometheus_client\n{program}{PRINT_SCRAPE}", cwd=tmp_path)
    (tmp_path / "before.txt").write_text(before.stdout, "utf-8")
    (tmp_path / "after.txt").write_text(after.stdout, "utf-8")
    [(script, arguments)] = re.findall(r"(?m)^python (compare_series.py) (.*)$", PAGE)

    result = run_process(sys.executable, str(EXAMPLES / script), *arguments.split(), cwd=tmp_path)

    assert re.findall(r"(?m)^missing: (\S+)", result.stdout) == ([missing] if missing else [])
    assert result.returncode == bool(missing)


@pytest.mark.thorough
def test_custom_registry_is_served_with_the_default_collectors():
    samples = parse_samples(run_script(FILES["existing.py"] + PRINT_SCRAPE).stdout, "")

    assert samples["shop_refunds_total"] == 1
    assert any(series.startswith("python_info") for series in samples)


@pytest.mark.thorough
def test_unregistered_default_collectors_are_not_served():
    collectors = re.findall(r"`([A-Z]+_COLLECTOR)`", PAGE)
    unregister = "".join(
        f"prometheus_client.REGISTRY.unregister(prometheus_client.{name})\n" for name in collectors
    )

    output = run_script(FILES["existing.py"] + unregister + PRINT_SCRAPE).stdout

    assert parse_samples(output, "process_") == parse_samples(output, "python_") == {}


@pytest.mark.thorough
def test_existing_metrics_are_served_without_instrumenting_other_libraries():
    [disabled] = re.findall(r"OTEL_PYTHON_DISABLED_INSTRUMENTATIONS='(.+?)'", PAGE)
    script = (
        "import requests\nsend = requests.Session.send\n"
        f"{FILES['existing.py']}assert requests.Session.send is send{PRINT_SCRAPE}"
    )

    completed = run_script(script, OTEL_PYTHON_DISABLED_INSTRUMENTATIONS=disabled)

    assert parse_samples(completed.stdout, "shop_refunds_total") == {"shop_refunds_total": 1}
    assert completed.stderr == ""


REMOVE_SERIES = """
tasks = prometheus_client.Counter("tasks", "", ["worker"])
tasks.labels("departed").inc()
tasks.remove("departed")
"""


@pytest.mark.thorough
@pytest.mark.parametrize("is_shared", [False, pytest.param(True, marks=posix_only)])
def test_remove_only_works_without_a_shared_directory(tmp_path, is_shared):
    variables = {"HELIOGRAPH_MULTIPROCESS_DIR": str(tmp_path / "shared")} if is_shared else {}

    output = run_script(FILES["existing.py"] + REMOVE_SERIES + PRINT_SCRAPE, **variables).stdout

    assert ('tasks_total{worker="departed"}' in parse_samples(output, "tasks_")) == is_shared


def test_definitions_have_the_listed_prometheus_names():
    rows = re.findall(r'(?m)^\| `(\w+\(".*\))`[^|]*\| `(\w+)`', PAGE)

    assert len(rows) == 4
    for source, expected in rows:
        definition = eval(source, vars(metrics).copy())
        assert metric_name(definition.name, definition.unit, instrument_of(definition)) == expected
