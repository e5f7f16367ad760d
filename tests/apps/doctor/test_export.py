# SPDX-License-Identifier: Apache-2.0
"""The doctor checks a gateway's collector and disk buffer."""

from __future__ import annotations

import errno
import time
from pathlib import Path
from typing import Any

import pytest

from heliograph.apps.collect import Batch, Receiver
from heliograph.apps.doctor import _export_checks as export_checks
from heliograph.store import DiskBuffer, Store
from tests.apps.doctor.support import (
    diagnose,
    fake_gateway,
    http_server,
)
from tests.support.ports import free_port


@pytest.fixture
def otlp() -> dict[str, Any]:
    """An `otlp` section whose endpoint refuses connections."""
    return {"endpoint": f"http://127.0.0.1:{free_port()}", "signals": ["logs"]}


class TestCollector:
    @pytest.mark.medium
    def test_working_collector_accepts_all_signals_and_receives_no_data(
        self, tmp_path: Path
    ) -> None:
        batches: list[Batch] = []
        with Receiver(batches.append) as receiver:
            findings = diagnose(tmp_path, "collector", otlp={"endpoint": f"http://{receiver.http}"})

        assert [finding.status for finding in findings] == ["ok"] * 3
        assert [batch for batch in batches if batch.spans or batch.metrics or batch.logs] == []

    def test_unreachable_collector_fails(self, tmp_path: Path, otlp) -> None:
        (finding,) = diagnose(tmp_path, "collector", otlp=otlp)

        assert (finding.status, finding.text) == ("failed", "logs: connection refused")
        assert "otlp.endpoint" in finding.fix

    @pytest.mark.parametrize(
        ("status", "text", "fix"),
        [
            (401, "HTTP status 401", "credentials"),
            (404, "HTTP status 404", "otlp.signals"),
            (500, "HTTP status 500", "collector's log"),
            (200, "web page", "otlp.endpoint"),
        ],
    )
    def test_fix_matches_the_response(
        self, tmp_path: Path, otlp, status: int, text: str, fix: str
    ) -> None:
        with http_server(b"<h1>Welcome</h1>", status, "text/html") as address:
            otlp["endpoint"] = f"http://{address}"
            (finding,) = diagnose(tmp_path, "collector", otlp=otlp)

        assert finding.status == "failed"
        assert text in finding.text
        assert fix in finding.fix

    def test_success_with_a_warning_is_not_ok(self, tmp_path: Path, otlp) -> None:
        with http_server(b'{"partialSuccess": {"errorMessage": "over quota"}}') as address:
            otlp["endpoint"] = f"http://{address}"
            (finding,) = diagnose(tmp_path, "collector", otlp=otlp)

        assert finding.status == "absent"
        assert "over quota" in finding.text

    def test_disabled_export_is_not_an_error(self, tmp_path: Path) -> None:
        (finding,) = diagnose(tmp_path, "collector")

        assert (finding.status, finding.checked) == ("absent", True)

    def test_export_from_the_gateways_environment_is_reported(self, tmp_path: Path) -> None:
        status = {"export": {"logs": {"unavailable": True, "error": "HTTP status 503"}}}
        with fake_gateway(tmp_path, status) as sections:
            direct, reported = diagnose(tmp_path, "collector", **sections)

        assert not direct.checked
        assert reported.status == "failed"
        assert "503" in reported.text


class TestDiskBuffer:
    def test_writable_directory_is_ok_and_is_not_created(self, tmp_path: Path, otlp) -> None:
        (finding,) = diagnose(tmp_path, "store", otlp=otlp)

        assert (finding.status, finding.subject) == ("ok", str(tmp_path / "gateway.kept"))
        assert " free, buffer limit 2 GB" in finding.text
        assert not (tmp_path / "gateway.kept").exists()

    def test_file_in_place_of_the_directory_fails(self, tmp_path: Path, otlp) -> None:
        (tmp_path / "taken").write_text("x")

        (finding,) = diagnose(tmp_path, "store", otlp=otlp, disk_buffer={"directory": "taken"})

        assert (finding.status, finding.text) == ("failed", "cannot be written: Not a directory")
        assert finding.fix == "check disk_buffer.directory"

    def test_full_disk_fails(self, tmp_path: Path, otlp, monkeypatch: pytest.MonkeyPatch) -> None:
        def raise_disk_full(directory: Path) -> None:
            raise OSError(errno.ENOSPC, "No space left on device", str(directory))

        monkeypatch.setattr(export_checks, "check_free_space", raise_disk_full)
        (finding,) = diagnose(tmp_path, "store", otlp=otlp)

        assert (finding.status, finding.fix) == ("failed", "free disk space")

    def test_disabled_buffer_is_only_mentioned_if_data_is_exported(
        self, tmp_path: Path, otlp
    ) -> None:
        (finding,) = diagnose(tmp_path, "store", otlp=otlp, disk_buffer=False)

        assert finding.status == "absent"
        assert diagnose(tmp_path, "store", disk_buffer=False) == []

    @pytest.mark.parametrize(("age_s", "status"), [(0, "ok"), (3600, "failed")])
    def test_backlog_fails_if_it_is_old(
        self, tmp_path: Path, otlp, age_s: int, status: str
    ) -> None:
        store = Store(DiskBuffer(tmp_path / "gateway.kept"))
        store.put("metrics", b"request", 5000, time.time_ns() - age_s * 10**9)
        store.close()

        _, finding = diagnose(tmp_path, "store", otlp=otlp)

        assert finding.status == status
        assert finding.text.startswith("5,000 items of metrics are buffered")

    @pytest.mark.medium
    def test_single_item_is_singular(self, tmp_path: Path, otlp) -> None:
        store = Store(DiskBuffer(tmp_path / "gateway.kept"))
        store.put("metrics", b"request", 1, time.time_ns())
        store.close()
        status = {"export": {"logs": {"dropped": {"queue_full": 1}}}}
        with fake_gateway(tmp_path, status, otlp=otlp) as sections:
            *_, backlog, dropped = diagnose(tmp_path, "store", **sections)

        assert backlog.text.startswith("1 item of metrics has been buffered")
        assert dropped.text.startswith("1 item of logs was dropped")

    def test_unreadable_backlog_is_unchecked(
        self, tmp_path: Path, otlp, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def deny_access(*_: object) -> None:
            raise PermissionError(errno.EACCES, "Permission denied")

        monkeypatch.setattr(export_checks, "inspect_buffer", deny_access)
        _, finding = diagnose(tmp_path, "store", otlp=otlp)

        assert (finding.status, finding.checked) == ("absent", False)

    def test_buffer_of_a_service_is_not_written_to(self, tmp_path: Path, otlp) -> None:
        directory = str(tmp_path / "state" / "gateway.kept")
        with fake_gateway(
            tmp_path, {"disk_buffer": {"directory": directory}}, otlp=otlp
        ) as sections:
            (running,) = diagnose(tmp_path, "store", **sections)
            (edited,) = diagnose(tmp_path, "store", **sections, disk_buffer={"directory": "new"})

        assert (running.subject, running.text) == (
            directory,
            "the running gateway buffers data there",
        )
        assert edited.subject == str(tmp_path / "new")

    def test_failure_of_the_running_gateway_replaces_the_ok(self, tmp_path: Path, otlp) -> None:
        directory = str(tmp_path / "gateway.kept")
        status = {
            "disk_buffer": {"directory": directory},
            "failures": [{"part": "store", "about": directory, "failure": "Read-only"}],
        }
        with fake_gateway(tmp_path, status, otlp=otlp) as sections:
            (finding,) = diagnose(tmp_path, "store", **sections)

        assert finding.status == "failed"

    def test_dropped_data_fails_even_without_a_buffer(self, tmp_path: Path, otlp) -> None:
        status = {"export": {"logs": {"dropped": {"queue_full": 7, "too_old": 0}}}}
        with fake_gateway(tmp_path, status, otlp=otlp, disk_buffer=False) as sections:
            (finding,) = diagnose(tmp_path, "store", **sections)[-1:]

        assert finding.status == "failed"
        assert finding.text.startswith("7 items of logs were dropped")
