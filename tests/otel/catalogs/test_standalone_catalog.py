# SPDX-License-Identifier: Apache-2.0
"""heliograph applies a standalone module's catalog as it would the library's catalog file."""

from __future__ import annotations

import json
import subprocess
import sys
import traceback
from typing import TYPE_CHECKING, Any

import pytest

import heliograph
from heliograph import otel
from heliograph._core.policy import Policy, record
from heliograph._tools.generators import standalone
from heliograph.catalog import Catalog, load, load_text
from heliograph.handlers import JsonLines
from tests.support.standalone import import_standalone
from tests.support.timeouts import WAIT_TIMEOUT_S

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.sdk_application import SdkApplication

CATALOG = """
catalog: vault
version: 1.1.0
brief: A vault
exceptions: class
fields:
  door: {type: string, brief: Door, values: [front, back]}
  email: {type: string, brief: Address, attribute: vault.owner.email, sensitivity: sensitive}
  result: {type: result, brief: Outcome}
  detail: {type: any, brief: Detail}
events:
  vault.opened: {brief: It was opened, metadata: [door, "email?", "result?", "detail?"]}
  vault.unlocked: {deprecated: {renamed_to: vault.opened}}
  vault.jammed: {brief: It is stuck, metadata: [kind, reason, stacktrace]}
spans:
  vault.search: {brief: A search, stop: {metadata: ["email?"]}}
"""


@pytest.fixture
def vault(monkeypatch: pytest.MonkeyPatch) -> Any:
    module = import_standalone(CATALOG)
    monkeypatch.setitem(sys.modules, module.__name__, module)
    return module


def test_handler_may_be_attached_by_an_old_name(vault: Any) -> None:
    events = []
    load("vault").attach("old", "vault.unlocked", lambda event, *_: events.append(event))

    vault.OPENED.execute({}, {"door": "front"})
    heliograph.detach("old")

    assert events == ["vault.opened"]


@pytest.mark.medium
@pytest.mark.usefixtures("vault")
def test_validation_knows_required_fields_allowed_values_and_standard_fields() -> None:
    catalog = load("vault")
    jammed = {"kind": "error", "reason": OSError(), "stacktrace": traceback.StackSummary()}

    assert len(catalog.check("vault.opened", {}, {})) == 1
    assert len(catalog.check("vault.opened", {}, {"door": "roof"})) == 1
    assert catalog.check("vault.jammed", {}, jammed) == []


@pytest.mark.medium
def test_handlers_and_export_redact_messages_and_optional_sensitive_fields(
    vault: Any, application: SdkApplication, tmp_path: Path
) -> None:
    error = ValueError("hunter2")
    metadata = {"door": "back", "email": "hunter2", "result": error, "detail": error}
    file = tmp_path / "events.jsonl"

    with otel.instrument(**application.providers()), JsonLines(file) as lines:
        heliograph.attach_many("file", ["vault.opened", "vault.search.stop"], lines)
        vault.OPENED.execute({}, metadata)
        with vault.SEARCH() as search:
            search.metadata["email"] = "hunter2"
        heliograph.detach("file")

    (log,) = application.logs.get_finished_logs()
    for output in file.read_text(), json.dumps(dict(log.log_record.attributes)):
        assert "ValueError" in output
        assert "hunter2" not in output


@pytest.mark.medium
@pytest.mark.usefixtures("vault")
def test_sensitive_attribute_is_also_redacted_in_the_applications_catalog(
    application: SdkApplication,
) -> None:
    own = load_text(
        "{catalog: bank, version: 1.0.0, brief: A bank,"
        " fields: {who: {type: string, brief: Address, attribute: vault.owner.email}},"
        " events: {bank.joined: {brief: Joined, metadata: [who]}}}"
    )

    with otel.instrument(Catalog([own, *load("vault").documents]), **application.providers()):
        heliograph.execute("bank.joined", {}, {"who": "ada@example.org"})

    (log,) = application.logs.get_finished_logs()
    assert not log.log_record.attributes


@pytest.mark.medium
def test_module_that_was_imported_before_heliograph_is_redacted(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    catalog = CATALOG.replace("vault", "safe")
    import_standalone(catalog)  # generating the module needs heliograph, and is cached
    monkeypatch.setattr(record, "policy", Policy())
    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, "heliograph")
        safe = import_standalone(catalog)

    with JsonLines(tmp_path / "events.jsonl") as lines:
        heliograph.attach("file", "safe.opened", lines)
        safe.OPENED.execute({}, {"door": "back", "email": "hunter2"})
        heliograph.detach("file")

    output = (tmp_path / "events.jsonl").read_text()
    assert "back" in output
    assert "hunter2" not in output


@pytest.mark.thorough
def test_bound_field_is_redacted_if_the_module_was_imported_first(tmp_path: Path) -> None:
    catalog = load_text(
        "{catalog: safe, version: 1.0.0, brief: A safe,"
        " fields: {user: {type: string, brief: User, sensitivity: sensitive, context: local}}}"
    )
    (tmp_path / "safe.py").write_text(standalone.render(catalog), "utf-8")
    program = (
        "import safe, heliograph\n"
        "from heliograph.handlers import add_context\n"
        "with heliograph.bind(user='hunter2', door='back'): print(add_context(None, 'info', {}))"
    )

    output = subprocess.check_output(
        [sys.executable, "-c", program], cwd=tmp_path, text=True, timeout=WAIT_TIMEOUT_S
    )

    assert "back" in output
    assert "hunter2" not in output
