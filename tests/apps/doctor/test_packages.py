# SPDX-License-Identifier: Apache-2.0
"""The doctor checks the versions of packages, and which extras are complete."""

from __future__ import annotations

from importlib.metadata import metadata, version

import pytest

from heliograph._util.import_errors import install_hint
from heliograph.apps.doctor import Finding
from heliograph.apps.doctor import _installation as installation
from heliograph.apps.doctor._installation import extras, versions


def test_installed_dependencies_are_listed_with_their_versions() -> None:
    findings = {finding.subject: finding for finding in versions()}

    assert findings["heliograph"].text == version("heliograph")
    assert findings["pymodbus"].text == version("pymodbus")
    assert {finding.status for finding in findings.values()} == {"ok"}
    assert "blinker" not in findings, "it is not a dependency"


@pytest.mark.medium
def test_violated_pin_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    needs = {"opentelemetry-sdk": ["opentelemetry-api==1.0.1", "typing-extensions>=4"]}
    monkeypatch.setattr(installation, "requires", needs.get)

    (failed,) = [finding for finding in versions() if finding.status == "failed"]

    sdk, api = version("opentelemetry-sdk"), version("opentelemetry-api")
    assert failed.subject == "opentelemetry-sdk"
    assert failed.text == f"{sdk} needs opentelemetry-api 1.0.1, not {api}"
    assert install_hint("otel") in failed.fix


@pytest.mark.medium
def test_extras_are_all_checked() -> None:
    findings = {finding.subject: finding for finding in extras()}

    provided = set(metadata("heliograph").get_all("Provides-Extra") or ())
    assert set(findings) == provided - {"instruments"}
    assert findings["catalog"] == Finding("extra", "catalog", "ok", "complete")


@pytest.mark.parametrize(
    ("requirements", "text"),
    [
        (["click>=8,<99"], "complete"),
        (["click"], "complete"),
        (["nobody-has-this>=1"], "lacks nobody-has-this"),
        (["click>=99"], rf"lacks click>=99 ({version('click')} is installed)"),
        (["click>=1,<2.0"], rf"lacks click<2.0 ({version('click')} is installed)"),
        (["heliograph[other]"], "lacks nobody-has-this"),
        (["heliograph[other, wanted]", "rich[jupyter]"], "lacks nobody-has-this"),
    ],
)
def test_extra_is_complete_if_its_requirements_are_satisfied(
    requirements: list[str], text: str
) -> None:
    findings = {
        finding.subject: finding
        for finding in extras({"wanted": requirements, "other": ["nobody-has-this"]})
    }

    assert findings["wanted"].text == text
    complete = text == "complete"
    assert findings["wanted"].status == ("ok" if complete else "absent")
    assert findings["wanted"].fix == ("" if complete else install_hint("wanted"))


@pytest.mark.medium
def test_missing_pinned_dependency_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation, "requires", {"opentelemetry-sdk": ["nobody-has-this==1"]}.get)

    (failed,) = [finding for finding in versions() if finding.status == "failed"]

    assert "nobody-has-this 1, which is not installed" in failed.text


def test_unsupported_version_is_not_ok(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installation, "installed_version", {"click": "1.0"}.get)

    (click,) = [finding for finding in versions() if finding.subject == "click"]

    assert (click.status, click.text) == ("absent", "1.0 is not supported")
