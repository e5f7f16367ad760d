# SPDX-License-Identifier: Apache-2.0
"""Which versions there are, and which extras are complete."""

from __future__ import annotations

from importlib.metadata import metadata, version

import pytest

from heliograph.apps.doctor import Finding, extras, installation, versions


def test_versions_are_those_of_what_is_installed() -> None:
    found = {each.subject: each for each in versions()}

    assert found["heliograph"].text == version("heliograph")
    assert found["pymodbus"].text == version("pymodbus")
    assert {each.status for each in found.values()} == {"ok"}
    assert "blinker" not in found, "that is no dependency"


def test_packages_whose_versions_do_not_fit_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    needs = {"opentelemetry-sdk": ["opentelemetry-api==1.0.1", "typing-extensions>=4"]}
    monkeypatch.setattr(installation, "requires", needs.get)

    (failed,) = [each for each in versions() if each.status == "failed"]

    sdk, api = version("opentelemetry-sdk"), version("opentelemetry-api")
    assert failed.subject == "opentelemetry-sdk"
    assert failed.text == f"{sdk} needs opentelemetry-api 1.0.1, not {api}"
    assert 'pip install "heliograph[otel]"' in failed.fix


def test_extras_are_all_checked() -> None:
    found = {each.subject: each for each in extras()}

    provided = set(metadata("heliograph").get_all("Provides-Extra") or ())
    assert set(found) == provided - {"instruments"}
    assert found["catalog"] == Finding("extra", "catalog", "ok", "complete")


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
def test_an_extra_is_complete_if_all_it_needs_is_there(requirements: list[str], text: str) -> None:
    found = {
        each.subject: each
        for each in extras({"wanted": requirements, "other": ["nobody-has-this"]})
    }

    assert found["wanted"].text == text
    complete = text == "complete"
    assert found["wanted"].status == ("ok" if complete else "absent")
    assert found["wanted"].fix == ("" if complete else 'pip install "heliograph[wanted]"')
