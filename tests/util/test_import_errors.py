# SPDX-License-Identifier: Apache-2.0
"""Installation hints name the source that heliograph was installed from."""

from __future__ import annotations

import json
import sys

import pytest

from heliograph._util.import_errors import install_hint

GIT = {"vcs_info": {"vcs": "git", "commit_id": "abc", "requested_revision": "main"}}
MANUAL_HINT = "install the dns extra as described in heliograph's docs/start/install.md"


@pytest.fixture
def dist_info(tmp_path, monkeypatch):
    """The metadata directory of a heliograph installation that shadows the real one."""
    directory = tmp_path / "heliograph-1.0.dist-info"
    directory.mkdir()
    (directory / "METADATA").write_text("Name: heliograph\nVersion: 1.0\n")
    monkeypatch.syspath_prepend(tmp_path)
    return directory


def record_source(dist_info, url, **fields):
    (dist_info / "direct_url.json").write_text(json.dumps({"url": url, **fields}))


@pytest.mark.parametrize(
    ("url", "fields", "expected"),
    [
        ("https://example.com/h.git", GIT, "git+https://example.com/h.git@abc"),
        (
            "https://example.com/h.git",
            {**GIT, "subdirectory": "libs/a b"},
            "git+https://example.com/h.git@abc#subdirectory=libs/a%20b",
        ),
        ("ssh://git@example.com:22/h.git", GIT, "git+ssh://git@example.com:22/h.git@abc"),
        ("file://server/share/h.whl", {}, "file://server/share/h.whl"),
        ("https://example.com/$HOME/a%20b!.whl", {}, "https://example.com/%24HOME/a%20b%21.whl"),
    ],
)
def test_hint_names_the_source(dist_info, url, fields, expected):
    record_source(dist_info, url, **fields)

    assert install_hint("dns") == f'pip install "heliograph[dns] @ {expected}"'


@pytest.mark.security
@pytest.mark.parametrize(
    "url",
    [
        "https://user:secret@example.com/h.whl",
        "https://secret@example.com/h.whl",
        "https://example.com/h.whl?token=secret#secret",
        "ssh://git:secret@example.com/h.whl",
    ],
)
def test_hint_omits_credentials_and_queries(dist_info, url):
    record_source(dist_info, url)

    assert install_hint("dns").endswith('example.com/h.whl"')
    assert "secret" not in install_hint("dns")


def test_editable_install_stays_editable(dist_info, tmp_path):
    clone = tmp_path / "my clone"
    clone.mkdir()
    record_source(dist_info, clone.as_uri(), dir_info={"editable": True})

    assert install_hint("dns") == f'pip install -e "{clone.as_uri()}[dns]"'


def test_local_repository_gets_the_host_that_old_pip_needs(dist_info, tmp_path):
    record_source(dist_info, tmp_path.as_uri(), **GIT)

    assert " @ git+file://localhost/" in install_hint("dns")


def test_installation_by_uv_gets_a_uv_command(dist_info, tmp_path):
    record_source(dist_info, tmp_path.as_uri(), dir_info={})
    (dist_info / "INSTALLER").write_text("uv\n")

    assert install_hint("dns") == f'uv pip install "heliograph[dns] @ {tmp_path.as_uri()}"'


def test_deleted_source_refers_to_the_manual(dist_info, tmp_path):
    record_source(dist_info, (tmp_path / "deleted.whl").as_uri())

    assert install_hint("dns") == MANUAL_HINT


@pytest.mark.parametrize("content", [None, "", "{", "[]", '{"url": 1}'])
def test_unknown_source_refers_to_the_manual(dist_info, content):
    if content is not None:
        (dist_info / "direct_url.json").write_text(content)

    assert install_hint("dns") == MANUAL_HINT


def test_copy_without_metadata_refers_to_the_manual(monkeypatch):
    install_hint("dns")  # imports what the function needs
    monkeypatch.setattr(sys, "path", [])

    assert install_hint("dns") == MANUAL_HINT
