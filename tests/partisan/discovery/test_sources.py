# SPDX-License-Identifier: Apache-2.0
"""List and file sources, and the command-line syntax of sources."""

from __future__ import annotations

import os
from pathlib import Path

import anyio
import pytest

from heliograph.partisan.discovery import (
    DnsSource,
    FileSource,
    Found,
    KubernetesSource,
    ListSource,
    SrvSource,
    parse_source,
)
from tests.partisan.node.support import Run


def test_list_entries_may_have_names(run: Run) -> None:
    source = ListSource(["127.0.0.1:7000", " py1@127.0.0.1=[::1]:7001"])

    assert run(source.find) == [Found("127.0.0.1:7000"), Found("[::1]:7001", "py1@127.0.0.1")]
    assert source.text == "list:127.0.0.1:7000,py1@127.0.0.1=[::1]:7001"
    assert repr(source) == f"<ListSource {source.text}>"


def test_list_source_never_reports_a_change(run: Run) -> None:
    async def main() -> bool:
        with anyio.move_on_after(0.01) as scope:
            await ListSource(["127.0.0.1:7000"]).changed()
        return scope.cancelled_caught

    assert run(main)


@pytest.mark.parametrize("invalid", [[], [""], ["127.0.0.1"], ["py1=127.0.0.1:1"], ["a@b="]])
def test_empty_list_or_invalid_entry_is_rejected(invalid: list[str]) -> None:
    with pytest.raises(ValueError, match="host"):
        ListSource(invalid)


def test_file_source_reports_changes_and_rereads_the_file(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "nodes"
    source = FileSource(path, interval=0.01)

    async def main() -> None:
        with pytest.raises(FileNotFoundError):
            await source.find()
        nodes = "127.0.0.1:7000  # the first\n\n# others\npy1@127.0.0.1=127.0.0.1:7001\n"
        path.write_text(nodes, "utf-16")  # as PowerShell's `>` saves it
        await source.changed()
        assert await source.find() == [
            Found("127.0.0.1:7000"),
            Found("127.0.0.1:7001", "py1@127.0.0.1"),
        ]
        with anyio.move_on_after(0.05) as scope:
            await source.changed()
        assert scope.cancelled_caught
        # Replace the file by renaming, as editors and Kubernetes do.
        (tmp_path / "new").write_text("127.0.0.1:7002\n")
        (tmp_path / "new").replace(path)
        await source.changed()
        assert await source.find() == [Found("127.0.0.1:7002")]

    run(main)


def test_invalid_file_entry_error_names_the_line(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "nodes"
    path.write_text("127.0.0.1:7000\nnonsense\n")

    with pytest.raises(ValueError, match=r"nodes, line 2: invalid address 'nonsense'"):
        run(FileSource(path).find)


def test_oversized_file_is_rejected(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "nodes"
    path.write_bytes(b"")
    os.truncate(path, (1 << 20) + 1)

    with pytest.raises(ValueError, match="is it the right file"):
        run(FileSource(path).find)


def test_file_check_interval_must_be_positive() -> None:
    with pytest.raises(ValueError, match="positive number of seconds"):
        FileSource("nodes", interval=0)


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("list:127.0.0.1:7000,py1@127.0.0.1=127.0.0.1:7001", ListSource),
        ("file:/etc/orders/nodes", FileSource),
        ("dns:orders.example:7000", DnsSource),
        ("a:orders.example:7000", DnsSource),
        ("aaaa:orders.example:7000", DnsSource),
        ("srv:_partisan._tcp.orders.example", SrvSource),
        ("k8s:orders.shop:7000", KubernetesSource),
        ("k8s:orders.shop:partisan", KubernetesSource),
    ],
)
def test_source_label_matches_its_specification(text: str, kind: type) -> None:
    source = parse_source(text)

    assert type(source) is kind
    assert source.text == text


@pytest.mark.parametrize(
    "invalid",
    ["", "dns", "dns:orders", "dns:orders:x", "dns::1", "mdns:orders:1", "k8s:orders:", "file:"],
)
def test_invalid_source_error_lists_the_valid_forms(invalid: str) -> None:
    with pytest.raises(ValueError, match=r"expected list:HOST:PORT.* or k8s:SERVICE"):
        parse_source(invalid)


def test_parse_source_propagates_the_errors_of_a_source() -> None:
    with pytest.raises(ValueError, match="SRV name is empty"):
        parse_source("srv:")
    with pytest.raises(ValueError, match="the list of nodes is empty"):
        parse_source("list:")
