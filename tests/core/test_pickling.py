# SPDX-License-Identifier: Apache-2.0
"""Instrumented code can be sent to other processes."""

from __future__ import annotations

import copy
import io
import pickle
import sys
from collections.abc import Iterator
from typing import Any

import pytest

import heliograph
from heliograph import Event, Span, Telemetry
from heliograph._core import declared_catalogs
from heliograph._core.policy import Policy, record
from tests.support.known_catalogs import forget_catalogs
from tests.support.processes import run_process

JOBLIB_SCRIPT = """
import joblib
import heliograph
from heliograph import Event, Span, attach_many, bind, execute, otel, span, traced

SAVED = Event("model.saved")
FIT = Span("model.fit")
EVENTS = ["model.job.stop", "model.fit.stop", "model.score.stop", "model.saved", "model.done"]

@traced("model.score", expected=(KeyError,))
def score():
    pass

@FIT
def fit():
    SAVED.execute({})

def work():
    seen = []
    attach_many("seen", EVENTS, lambda event, *_: seen.append(event), replace=True)
    with bind(tenant="acme"), span("model.job"):
        fit()
        score()
    execute("model.done", {})
    return seen

otel.configure("none")
for seen in joblib.Parallel(n_jobs=2)(joblib.delayed(work)() for _ in range(2)):
    print(*seen)
"""


HANDLES = [
    Event("model.saved"),
    Span("model.fit"),
    Span("model.fit").start,
    Span("model.fit").stop,
    Span("model.fit").exception,
]
PICKLED_BY_0_5_0 = (
    b"(lp0\ncbuiltins\ngetattr\np1\n(cheliograph._core.dispatcher\ndefault\np2\n(tR"
    b"p3\nVevent\np4\ntp5\nRp6\n(Vmodel.saved\np7\ntp8\nRp9\nag1\n(g3\nVspanning\np10\ntp"
    b"11\nRp12\n(Vmodel.fit\np13\ntp14\nRp15\na."
)


def model(version: str = "1.0.0") -> dict[str, Any]:
    """Return a catalog as a typed module embeds it."""
    return {
        "catalog": "model",
        "version": version,
        "brief": "A model",
        "fields": {},
        "events": {"model.saved": {}},
        "spans": {"model.fit": {}},
        "metrics": {},
        "policy": {
            "typed": True,
            "events": ["model.saved", "model.fit.start", "model.fit.stop", "model.fit.exception"],
            "sensitive_metadata": {"model.fit.stop": ["owner"]},
            "sensitive_context": ["user"],
        },
    }


def declare_model(version: str = "1.0.0") -> dict[str, Any]:
    data = model(version)
    heliograph.declare(data)
    return data


def send(value: object) -> bytes:
    """Pickle a value, and continue as a new process that receives it."""
    pickled = pickle.dumps(value)
    forget_catalogs()
    return pickled


@pytest.fixture(autouse=True)
def without_catalogs() -> Iterator[None]:
    forget_catalogs()
    yield
    forget_catalogs()


@pytest.mark.parametrize(
    "value",
    [
        heliograph.execute,
        heliograph.span,
        heliograph.default(),
        Event("model.saved"),
        Span("model.fit"),
    ],
    ids=["execute", "span", "dispatcher", "Event", "Span"],
)
def test_default_dispatcher_and_its_handles_are_pickled_by_reference(value):
    assert pickle.loads(pickle.dumps(value)) is value


def test_pickled_method_uses_the_default_dispatcher():
    assert pickle.loads(pickle.dumps(heliograph.attach)) == heliograph.attach


def test_handle_of_another_dispatcher_is_rejected_with_the_reason(telemetry: Telemetry):
    with pytest.raises(TypeError, match="default dispatcher"):
        pickle.dumps(telemetry.spanning("model.fit"))


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_copy_of_a_dispatcher_is_the_dispatcher(telemetry: Telemetry, duplicate):
    assert duplicate(telemetry) is telemetry


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy])
def test_copy_of_a_handle_is_the_handle_and_declares_nothing(telemetry: Telemetry, duplicate):
    declare_model()
    before = record.policy

    for dispatcher in heliograph.default(), telemetry:
        for handle in dispatcher.event("model.saved"), dispatcher.spanning("model.fit"):
            assert duplicate(handle) is handle
    assert record.policy is before


@pytest.mark.parametrize("handle", HANDLES, ids=repr)
def test_handle_brings_its_catalog(handle):
    declare_model()

    assert pickle.loads(send(handle)) is handle
    assert declared_catalogs.declared["model"]["spans"] == {"model.fit": {}}
    assert record.policy.hidden_metadata("model.fit.stop") == {"owner"}


def test_handle_without_a_catalog_brings_none():
    declare_model()

    assert pickle.loads(send(Span("other.fit"))) is Span("other.fit")
    assert vars(record.policy) == vars(Policy())


@pytest.mark.parametrize("handle", HANDLES, ids=repr)
def test_handle_whose_catalog_is_not_embedded_brings_the_policy_of_its_events(handle):
    heliograph.declare_policy(model()["policy"] | {"unreadable": {"list": ["other"]}})
    is_span = "fit" in repr(handle)

    assert pickle.loads(send(handle)) is handle
    assert record.policy.sensitive_metadata == ({"model.fit.stop": {"owner"}} if is_span else {})
    assert record.policy.sensitive_context == {"user"}
    assert not record.policy.unreadable


@pytest.mark.parametrize("is_embedded", [True, False])
@pytest.mark.parametrize("protocol", range(2, pickle.HIGHEST_PROTOCOL + 1))
def test_pickle_only_refers_to_names_that_0_5_0_has(is_embedded, protocol):
    if is_embedded:
        declare_model()
    else:
        heliograph.declare_policy(model()["policy"])
    names = set()

    class Recorder(pickle.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            names.add(f"{module}.{name}")
            return super().find_class(module, name)

    Recorder(io.BytesIO(pickle.dumps(HANDLES, protocol, fix_imports=False))).load()

    assert names == {
        "heliograph.declare" if is_embedded else "heliograph.declare_policy",
        "heliograph.default",
        "builtins.getattr",
        "_operator.getitem",
    }


def test_pickle_of_0_5_0_loads():
    assert pickle.loads(PICKLED_BY_0_5_0) == [Event("model.saved"), Span("model.fit")]


def test_pickle_contains_a_catalog_once():
    declare_model()

    assert pickle.dumps(HANDLES).count(b"A model") == 1
    assert len(pickle.dumps(HANDLES)) < len(pickle.dumps(HANDLES[0])) + 100 * len(HANDLES)


@pytest.mark.parametrize("sent", ["model.saved", "audit.logged"])
@pytest.mark.parametrize(
    "reference",
    [
        {"event": "model.fit"},
        {"event": ["model.fit.stop"]},
        {"ended_by": "model.saved"},
        {"expired_by": "model.saved"},
    ],
)
def test_handle_brings_the_catalogs_that_a_metric_connects_to_its_own(sent, reference):
    declare_model()
    other = model() | {"events": {}, "spans": {}}
    heliograph.declare(other | {"catalog": "other", "metrics": {"other.n": {"event": "other.a"}}})
    audit = {"catalog": "audit", "events": {"audit.logged": {}}, "metrics": {"audit.n": reference}}
    heliograph.declare(other | audit | {"policy": {"typed": True, "events": ["audit.logged"]}})

    pickle.loads(send(Event(sent)))

    assert declared_catalogs.declared.keys() == {"model", "audit"}


def test_handle_brings_what_other_catalogs_withhold_from_its_events():
    declare_model()
    heliograph.declare_policy({"metadata_attributes": {"model.saved": {"mail": "user.email"}}})
    heliograph.declare_policy(
        {"sensitive_attributes": ["user.email"], "sensitive_context": ["pin"]}
    )

    pickle.loads(send(Event("model.saved")))

    assert record.policy.hidden_metadata("model.saved") == {"mail"}
    assert record.policy.sensitive_context == {"user", "pin"}


def test_each_part_of_the_policy_is_sent_unless_it_is_local():
    """If the policy gains a part, check whether `pickled_handles` may select it by event."""
    by_event = {"model.fit.stop": ["key"]}
    attributes = {"model.fit.stop": {"key": "attribute"}}
    parts = ["measurements", "metadata"]
    declarations = {
        **{
            f"{kind}_{part}": by_event
            for kind in ("declared", "sensitive", "unexported")
            for part in parts
        },
        **dict.fromkeys(
            ["url_metadata", "measurement_attributes", "metadata_attributes"], attributes
        ),
        **dict.fromkeys(["events", "class_only"], ("model.fit.stop",)),
        **dict.fromkeys(
            ["sensitive_context", "sensitive_attributes", "unexported_bindings"], ("a",)
        ),
        "sensitive_bindings": ["d"],
        "public_metadata": by_event,
        "public_context": ["e"],
        "unexported_context": {"other": ["b"]},
        "context_attributes": {"c": ["url.full"]},
        "expected": {"model.fit": ["KeyError"]},
    }
    assert vars(Policy()).keys() - declarations.keys() == {
        "unreadable",
        "locations",
        "explicit_catalogs",
    }
    heliograph.declare_policy(declarations)
    sent = record.policy

    pickle.loads(send(Span("model.fit")))

    assert vars(record.policy) == vars(sent)


def test_worker_passes_on_the_same_pickle():
    declare_model()
    first = send(Span("model.fit"))
    pickle.loads(first)
    second = send(Span("model.fit"))
    pickle.loads(second)
    digest = declared_catalogs.declared["model"]["policy"]["pickled"].encode()

    assert digest in first
    assert send(Span("model.fit")) == second


@pytest.mark.medium
def test_repeated_loads_have_no_effect(monkeypatch):
    declare_model()
    pickled = send(Span("model.fit"))
    notifications = []
    monkeypatch.setattr(declared_catalogs, "listeners", [notifications.append])
    pickle.loads(pickled)
    monkeypatch.delattr(Policy, "merge")  # which takes longer than the rest of a load

    for _ in range(3000):
        pickle.loads(pickled)

    assert len(notifications) == 1


@pytest.mark.medium
def test_loads_of_ever_different_catalogs_use_bounded_memory():
    for number in range(200):
        data = model()
        data["policy"]["pickled"] = str(number)
        heliograph.declare(data)

    assert len(declared_catalogs._applied_pickles) <= declared_catalogs._MAX_REMEMBERED_PICKLES


@pytest.mark.parametrize("arrives", ["pickled", "imported"])
@pytest.mark.parametrize(
    ("first", "later", "is_newer"),
    [
        ("1.9.0", "1.10.0", True),
        ("1.10.0", "1.9.0", False),
        ("1.0.0", "1.0.0", False),
        ("1.0.0", "1.0.0+build.2", False),
        ("1.0.0-rc.1", "1.0.0", True),
        ("1.0.0", "1.0.0-rc.1", False),
        ("1.0.0-rc.9", "1.0.0-rc.10", True),
    ],
)
def test_newer_version_is_logged_once(arrives, first, later, is_newer, caplog):
    declare_model(later)
    pickled = send(Span("model.fit"))
    own = declare_model(first)

    for number in range(2):
        heliograph.declare_policy({"events": [f"other.event{number}"]})
        if arrives == "pickled":
            pickle.loads(pickled)
        else:
            declare_model(later)

    assert declared_catalogs.declared["model"] is own
    assert ["restart" in message for message in caplog.messages] == ([True] if is_newer else [])


def test_catalog_that_has_grown_without_a_new_version_counts_as_newer(caplog):
    declare_model()
    heliograph.declare(model() | {"events": {"model.saved": {}, "model.loaded": {}}})

    assert "restart" in caplog.text


def test_sensitive_keys_of_another_version_are_withheld_as_bound_fields():
    declare_model()
    fields = {
        "owner": {"sensitivity": "sensitive"},
        "home": {"sensitivity": "sensitive", "key": "region"},
        "region": {"context": "local"},
        "size": {},
    }
    heliograph.declare(model() | {"fields": fields})

    assert record.policy.sensitive_bindings == {"owner"}


def test_module_replaces_a_pickled_catalog(caplog):
    declare_model("2.0.0")
    pickled = send(Span("model.fit"))
    pickle.loads(pickled)
    own = declare_model("1.0.0")
    assert not caplog.text

    pickle.loads(pickled)

    assert declared_catalogs.declared["model"] is own
    assert "restart" in caplog.text


@pytest.mark.thorough
def test_joblib_workers_emit_the_events_of_a_script():
    result = run_process(sys.executable, "-c", JOBLIB_SCRIPT)

    assert result.returncode == 0, result.stderr
    assert result.stdout.splitlines() == 2 * [
        "model.saved model.fit.stop model.score.stop model.job.stop model.done"
    ]
