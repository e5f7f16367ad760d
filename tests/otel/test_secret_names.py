# SPDX-License-Identifier: Apache-2.0
"""What a declaration and `HELIOGRAPH_ALLOW_NAMES` change about a field with a secret's name."""

import json
import logging
import random
from dataclasses import dataclass

import pytest

import heliograph
from heliograph import Telemetry, otel, stream
from heliograph.catalog import Catalog, load_text
from heliograph.handlers import LogLine, add_context
from tests.support.exporting import exporting, run_script
from tests.support.known_catalogs import forget_catalogs
from tests.support.standalone import import_standalone

pytestmark = pytest.mark.telemetry_lenient(reason="emits the events of its own catalog")

MILL = """
catalog: mill
version: 1.0.0
brief: A mill
fields:
  db_password: {type: string, brief: Forgotten}
  api_key: {type: string, brief: The name of a key, sensitivity: public, context: local}
  access_token: {type: string, brief: Its state, values: [valid, expired]}
  wrong_password: {type: int, brief: A count}
  session_id: {type: string, brief: Only resembles a secret}
  private_key: {type: string, brief: Forgotten too, context: local}
events:
  mill.opened:
    brief: A door was opened
    metadata: [db_password, api_key, access_token, wrong_password, session_id]
metrics:
  mill.doors: {brief: Doors, instrument: counter, event: mill.opened, tags: [session_id]}
"""
KEPT = {"api_key": "north", "access_token": "valid", "wrong_password": 2, "session_id": "a:1"}
OPENED = {"db_password": "quince4471", **KEPT}


@pytest.mark.security
def test_declared_credential_is_omitted_unless_its_declaration_refutes_the_name(collector, caplog):
    with exporting(collector, MILL) as app:
        with heliograph.bind(private_key="quince4471"):
            app.telemetry.execute("mill.opened", {}, OPENED)
        app.telemetry.execute("mill.opened", {}, OPENED)

    assert "quince4471" not in str(collector.batches)
    for record in collector.logs:
        assert record.attributes == {f"mill.{key}": value for key, value in KEPT.items()}
    for key in "db_password", "private_key":
        assert caplog.text.count(f"{key} is withheld") == 1
    assert "sensitivity: public" in caplog.text


@pytest.mark.security
@pytest.mark.parametrize("source", ["file", "module"])
def test_handlers_and_snapshots_mask_the_same_fields(source, caplog):
    telemetry = Telemetry()
    catalog = Catalog([load_text(MILL)]) if source == "file" else None
    if source == "module":
        import_standalone(MILL)
    telemetry.attach("log", "mill.opened", LogLine(catalog=catalog))
    caplog.set_level(logging.INFO)

    with stream.events("mill.opened", telemetry=telemetry) as snapshots:
        telemetry.execute("mill.opened", {}, OPENED)
        snapshot = repr(next(snapshots))

    assert "db_password=*** api_key=north access_token=valid wrong_password=2" in caplog.text
    assert "'db_password': '***', 'api_key': 'north', 'access_token': 'valid'" in snapshot


@pytest.mark.security
def test_log_line_masks_a_bound_credential_unless_it_is_public():
    Catalog([load_text(MILL)]).govern(Telemetry())

    with heliograph.bind(private_key="quince4471", api_key="south"):
        assert add_context(None, "info", {}) == {"private_key": "***", "api_key": "south"}


@pytest.mark.security
def test_bound_credential_of_a_catalog_that_is_not_exported_is_omitted(application):
    telemetry = Telemetry()
    Catalog([load_text(MILL)]).govern(telemetry)

    with (
        otel.instrument(
            Catalog([]), telemetry=telemetry, undeclared="export", **application.providers()
        ),
        heliograph.bind(private_key="quince4471", api_key="south"),
        telemetry.span("shop.pay"),
    ):
        pass

    [span] = application.spans.get_finished_spans()
    assert span.attributes == {"api_key": "south"}


def test_credential_that_is_a_tag_keeps_its_series(collector):
    with exporting(collector, MILL.replace("tags: [session_id]", "tags: [db_password]")) as app:
        app.telemetry.execute("mill.opened", {}, OPENED | {"db_password": "pwd=default"})

    [point] = collector.metric("mill.doors").points
    assert point.attributes == {"mill.db_password": "pwd=default"}


ALLOWED = """
import json, logging
import heliograph
from heliograph import otel
otel.configure(auto_instrument=True, exit_timeout=120)
log = logging.getLogger("mill")
log.addHandler(logging.NullHandler())

def fields(number):
    return {"session_id": f"kept{number}", "user_session_id": "quince4471"}

with heliograph.bind(**fields(1)):
    log.warning("bound")
log.warning("extra", extra=fields(2))
log.warning("map", extra={"charger": fields(3)})
log.warning(json.dumps({"event": "JSON", **fields(4)}))
log.warning("text %s", fields(5))
log.warning("GET /a?session_id=kept6&code=kept7&sig=quince4471")
heliograph.execute("volt.ended", {}, fields(8))
heliograph.execute("mill.opened", {}, {"db_password": "kept9"})
"""


@pytest.mark.security
def test_allow_list_keeps_exactly_its_names(collector, tmp_path):
    (tmp_path / "mill.yaml").write_text(MILL)

    completed = run_script(
        ALLOWED,
        export_to=collector,
        cwd=tmp_path,
        HELIOGRAPH_CATALOGS="mill.yaml",
        HELIOGRAPH_ALLOW_NAMES="db_password, session_id,code",
    )

    exported = str(collector.batches)
    assert [number for number in range(1, 10) if f"kept{number}" not in exported] == []
    assert "quince4471" not in exported
    assert "HELIOGRAPH_ALLOW_NAMES" in completed.stderr


# -- With and without a catalog --------------------------------------------------------------------


@dataclass
class Login:
    password: str


# Each text is listed with whether a declared string loses its secret.
TEXTS = {
    "postgresql://ann:{}@db/shop": True,
    "postgresql://ann:a/{}@db/shop": True,
    "https://api/?sig={}": True,
    "UID=app;PWD={}": True,
    "login with password='{}' failed": True,
    "eyJhbGciOiJub25lIn0.e30.{}": True,
    "-----BEGIN PRIVATE KEY-----\n{}": True,
    # These are the intended differences, because declared data can have the same form.
    "token: {}": False,
    "Bearer {}": False,
    "sk-{}aaaaaaaaaaaaaaaaaaaa": False,
    "https://{}@git/": False,
    "https://api/reset/{}aaaaaaaaaaaaaaaaaaaa": False,
}
# So is a name that only suggests a secret.
NAMES = {"password": True, "apiKey": True, "user_refresh_token": True, "token": False, "otp": False}


def generate_field(rng, secret):
    """Return a key, a catalog's type, a value with the secret, and whether it must stay hidden."""
    name = rng.choice([*NAMES])
    template = rng.choice([*TEXTS])
    text = template.format(secret)
    inner = rng.choice([{name: secret}, [(name, secret)], [text], {"a": text}, Login(secret)])
    return rng.choice(
        [
            (name.replace("apiKey", "api_key"), rng.choice(["string", "any"]), secret, NAMES[name]),
            ("detail", rng.choice(["string", "any"]), text, TEXTS[template]),
            ("detail", "string[]", [text], TEXTS[template]),
            ("detail", rng.choice(["string", "any", "map"]), {"a": [inner]}, True),
        ]
    )


def export_fields(collector, fields, *, is_declared):
    """Export each field in an event, in a span and as a bound field, and return the result."""
    catalog = {"catalog": "shop", "version": "1.0.0", "brief": "A shop", "events": {}, "spans": {}}
    catalog["fields"] = {}
    for key, field_type, _, _ in fields:
        catalog["fields"][key] = {"type": field_type, "brief": "A value", "context": "local"}
        catalog["events"][f"shop.{key}.set"] = {"brief": "A change", "metadata": [f"{key}?"]}
        catalog["spans"][f"shop.{key}.use"] = {"brief": "A use", "metadata": [key]}
    forget_catalogs()
    exported_before = len(collector.batches)
    with exporting(collector, json.dumps(catalog, indent=1) if is_declared else None) as app:
        for key, _, value, _ in fields:
            app.telemetry.execute(f"shop.{key}.set", {}, {key: value})
            with app.telemetry.span(f"shop.{key}.use", {key: value}):
                pass
            with heliograph.bind(**{key: value}):
                app.telemetry.execute(f"shop.{key}.set")
    return str(collector.batches[exported_before:])


@pytest.mark.security
def test_catalog_exposes_no_secret_that_is_hidden_without_one(collector, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = random.Random(0)
    secrets = [f"quince{number:03}x" for number in range(100)]
    fields = []
    for number, secret in enumerate(secrets):
        key, *rest = generate_field(rng, secret)
        fields.append((f"f{number}_{key}", *rest))

    without_catalog = export_fields(collector, fields, is_declared=False)
    with_catalog = export_fields(collector, fields, is_declared=True)

    assert [secret for secret in secrets if secret in without_catalog] == []
    for secret, field in zip(secrets, fields, strict=True):
        *_, must_stay_hidden = field
        assert (secret not in with_catalog) == must_stay_hidden, field
