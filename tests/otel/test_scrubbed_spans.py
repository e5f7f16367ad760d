# SPDX-License-Identifier: Apache-2.0
"""The end of a span doesn't undo what a processor has changed in `on_start`."""

from __future__ import annotations

import sys
from contextlib import ExitStack, suppress
from types import SimpleNamespace

import pytest
from opentelemetry.sdk.trace import SpanProcessor
from opentelemetry.sdk.trace.sampling import TraceIdRatioBased

import heliograph
from heliograph import Telemetry, otel
from heliograph.catalog import Catalog, load_text
from heliograph.otel._auto_instrumentation.added_processors import AddedProcessor
from tests.support.exporting import run_script
from tests.support.standalone import import_standalone, set_providers
from tests.support.timeouts import WAIT_TIMEOUT_S

MAIL = """
catalog: mail
version: 1.0.0
brief: Mail
fields:
  to: {type: string, brief: Recipient}
  copies: {type: "string[]", brief: Further recipients}
  state: {type: string, brief: State}
  list: {type: string, brief: Mailing list}
  path: {type: string, brief: Path, attribute: url.path}
  route: {type: string, brief: Route, attribute: http.route}
spans:
  mail.send:
    brief: A message is sent
    metadata: ["to?", "copies?", "state?", "path?", "route?"]
  mail.post:
    brief: A message is posted
    span_name: "post {list} {state}"
    metadata: ["list?", "state?"]
"""
ADDRESS = "ann@mail.example"

# These load the installed catalogs.
UNDECLARED = [
    pytest.param("undeclared-configure", marks=pytest.mark.medium),
    pytest.param("undeclared-instrument", marks=pytest.mark.medium),
]
DECLARED = ["declared-configure", "declared-instrument"]
STANDALONE = ["standalone"]


class OnStart(SpanProcessor):
    def __init__(self, change):
        self.change = change

    def on_start(self, span, parent_context=None):
        self.change(span)


def replace_address(span):
    for name, value in dict(span.attributes).items():
        if ADDRESS in str(value):
            span.set_attribute(name, "hidden")


def delete_address(span):
    for name, value in dict(span.attributes).items():
        if ADDRESS in str(value):
            del span._attributes[name]  # the API has no method for this


def copy_of(text):
    """Return an equal string that is another object."""
    return text.encode().decode()


@pytest.fixture(params=UNDECLARED + DECLARED + STANDALONE)
def setup(request):
    return request.param


@pytest.fixture
def scrubbed(setup, application, monkeypatch, tmp_path):
    """A function that starts an export with a processor, which calls `change` in `on_start`."""
    is_undeclared = setup.startswith("undeclared")
    catalog = Catalog([] if is_undeclared else [load_text(MAIL)])
    monkeypatch.chdir(tmp_path)  # away from the catalogs in pyproject.toml
    telemetry = Telemetry()
    options = {"telemetry": telemetry, "signals": ["traces"]}
    if is_undeclared:
        options["undeclared"] = "export"
    provider = application.tracer_provider

    def exported():
        (span,) = application.spans.get_finished_spans()
        return span

    def standalone(change):
        module = import_standalone(MAIL, "mail_telemetry")
        module.modules = {name: sys.modules[name] for name in sys.modules.keys() - {"heliograph"}}
        set_providers(application, monkeypatch)
        provider.add_span_processor(OnStart(change))
        handles = {"mail.send": module.SEND, "mail.post": module.POST}
        return SimpleNamespace(span=lambda name, data: handles[name](**data), exported=exported)

    def instrument(change):
        provider.add_span_processor(OnStart(change))
        stack.enter_context(otel.instrument(catalog, tracer_provider=provider, **options))
        return SimpleNamespace(span=telemetry.span, exported=exported)

    def configure(change):
        exporters = {"traces": application.spans}
        bridge = stack.enter_context(
            otel.configure(catalogs=catalog, exporters=exporters, **options)
        )
        # The global provider adds processors to this list, but can only be set once per process.
        bridge._backend.pipeline.span_processors.append(AddedProcessor(OnStart(change)))

        def flush_and_find():
            assert bridge.flush(WAIT_TIMEOUT_S)
            return exported()

        return SimpleNamespace(span=telemetry.span, exported=flush_and_find)

    starters = {"standalone": standalone, "instrument": instrument, "configure": configure}
    with ExitStack() as stack:
        yield starters[setup.rpartition("-")[2]]


@pytest.mark.parametrize("fails", [pytest.param(False, marks=pytest.mark.security), True])
def test_replaced_attribute_stays_replaced(scrubbed, fails):
    app = scrubbed(replace_address)

    with suppress(OSError), app.span("mail.send", {"to": ADDRESS}):
        if fails:
            raise OSError

    assert app.exported().attributes["mail.to"] == "hidden"


@pytest.mark.medium
def test_deleted_attribute_stays_deleted(scrubbed, application):
    application.tracer_provider.sampler = TraceIdRatioBased(1)
    app = scrubbed(delete_address)

    with app.span("mail.send", {"to": ADDRESS}):
        pass

    assert dict(app.exported().attributes) == {}


def test_equal_value_does_not_restore_an_attribute(scrubbed):
    app = scrubbed(replace_address)

    with app.span("mail.send", {"to": ADDRESS}) as span:
        span.metadata["to"] = copy_of(ADDRESS)

    assert app.exported().attributes["mail.to"] == "hidden"


@pytest.mark.medium
@pytest.mark.parametrize("setup", DECLARED + STANDALONE)
def test_equal_list_does_not_restore_an_attribute(scrubbed):
    app = scrubbed(replace_address)

    with app.span("mail.send", {"copies": [ADDRESS]}) as span:
        span.metadata["copies"] = [ADDRESS]

    assert app.exported().attributes["mail.copies"] == "hidden"


@pytest.mark.medium
def test_added_and_replaced_metadata_is_exported(scrubbed):
    app = scrubbed(replace_address)

    with app.span("mail.send", {"to": ADDRESS}) as span:
        span.metadata.update(to="postmaster", state="sent")

    assert dict(app.exported().attributes) == {"mail.to": "postmaster", "mail.state": "sent"}


@pytest.mark.parametrize("setup", UNDECLARED)
def test_mutated_value_and_changed_type_are_exported(scrubbed):
    numpy = pytest.importorskip("numpy")
    app = scrubbed(replace_address)
    attempts = numpy.array(1)

    with app.span("mail.send", {"attempts": attempts, "state": 1}) as span:
        attempts += 1
        span.metadata["state"] = True

    attributes = app.exported().attributes
    assert attributes["mail.attempts"] == 2
    assert attributes["mail.state"] is True


@pytest.mark.parametrize("setup", UNDECLARED + DECLARED)
def test_bound_field_does_not_restore_a_deleted_attribute(scrubbed):
    app = scrubbed(delete_address)

    fields = {"mail.to": ADDRESS, "to": ADDRESS, "tenant": "north"}
    with heliograph.bind(**fields), app.span("mail.send", {"to": ADDRESS}):
        pass

    assert dict(app.exported().attributes) == {"tenant": "north"}


@pytest.mark.medium
@pytest.mark.parametrize("setup", DECLARED + STANDALONE)
@pytest.mark.parametrize("route_at_start", [False, True])
def test_redaction_by_route_does_not_restore_a_path(scrubbed, route_at_start):
    app = scrubbed(replace_address)
    path = f"/users/{ADDRESS}/abc"
    route = {"route": "/users/{user}/{token}"}

    with app.span("mail.send", {"path": path} | (route if route_at_start else {})) as span:
        span.metadata.update(route, path=copy_of(path))

    assert ADDRESS not in app.exported().attributes["url.path"]


def test_renamed_span_keeps_its_name(scrubbed):
    app = scrubbed(lambda span: span.update_name("post"))

    with app.span("mail.post", {"list": ADDRESS}) as span:
        span.metadata["state"] = "sent"

    assert app.exported().name == "post"


@pytest.mark.medium
@pytest.mark.parametrize("setup", DECLARED)
@pytest.mark.parametrize(
    ("change", "name"), [(replace_address, "post hidden sent"), (delete_address, "post sent")]
)
def test_name_template_uses_the_scrubbed_value(scrubbed, change, name):
    app = scrubbed(change)

    with app.span("mail.post", {"list": ADDRESS, "state": "queued"}) as span:
        span.metadata["state"] = "sent"

    assert app.exported().name == name


@pytest.mark.thorough
def test_processor_on_the_global_provider_scrubs_an_undeclared_span(collector):
    script = """
import heliograph
from heliograph import otel
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor

class Scrub(SpanProcessor):
    def on_start(self, span, parent_context=None):
        span.set_attribute("mail.to", "hidden")

otel.configure(auto_instrument=True, disabled_hooks=["instrumentations"], exit_timeout=60)
trace.get_tracer_provider().add_span_processor(Scrub())
with heliograph.span("mail.send", {"to": "ann@mail.example"}):
    pass
"""
    run_script(script, export_to=collector)

    assert collector.span("mail.send").attributes == {"mail.to": "hidden"}
