# SPDX-License-Identifier: Apache-2.0
"""An external tool that is too old counts as missing."""

from __future__ import annotations

import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="the fake tools are shell scripts")


@pytest.fixture
def install_tool(tmp_path, monkeypatch):
    def install(command, output):
        path = tmp_path / command
        path.write_text(f"#!/bin/sh\necho '{output}' >&2\n")
        path.chmod(0o755)
        return path

    monkeypatch.setenv("PATH", str(tmp_path))
    return install


@pytest.mark.parametrize(
    ("command", "output", "reason"),
    [
        ("promtool", "promtool, version 2.9.2+ds", "2.9.2"),
        ("erl", "version 24", "need 25"),
        ("victoria-metrics", "  -opentsdbListenAddr string", "-opentelemetry"),
    ],
)
def test_outdated_tool_skips_the_test(foreign_tool, install_tool, command, output, reason):
    install_tool(command, output)

    with pytest.raises(pytest.skip.Exception, match=f"too old.*{reason}"):
        foreign_tool(command, "package")


@pytest.mark.parametrize(
    ("command", "output"),
    [
        ("promtool", "promtool, version 2.42.0+ds"),
        ("promtool", "promtool, version 3.5.0"),
        ("promtool", "promtool, version  (branch: )"),
        ("vmalert", "  -rule.evalDelay time"),
    ],
)
def test_recent_or_unknown_version_is_used(foreign_tool, install_tool, command, output):
    path = install_tool(command, output)

    assert foreign_tool(command, "package") == path
