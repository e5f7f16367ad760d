# SPDX-License-Identifier: Apache-2.0
"""Imported files are UTF-8 or UTF-16. Other code pages are rejected instead of garbled."""

from __future__ import annotations

import pytest

from heliograph._cli import main

FILES = {
    "pump.csv": "Address;Name;Type;Unit\r\n0;Przepływ;uint16;l/s\r\n",
    "pump.txt": "Address\tName\tType\tUnit\r\n0\tPrzepływ\tuint16\tl/s\r\n",
    "modbus.yaml": "modbus: [{type: tcp, sensors: [{name: Przepływ, address: 0}]}]\r\n",
}


@pytest.mark.parametrize("name", FILES)
def test_unicode_encodings_give_the_same_draft(tmp_path, capsys, name):
    drafts = set()
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"):
        (tmp_path / name).write_bytes(FILES[name].encode(encoding))
        assert main(["modbus", "import", str(tmp_path / name)]) == 0
        drafts.add(capsys.readouterr().out)

    (draft,) = drafts
    assert "przepływ" in draft.lower()


@pytest.mark.parametrize("name", FILES)
def test_code_page_is_rejected_with_the_fix(tmp_path, capsys, name):
    (tmp_path / name).write_bytes(FILES[name].encode("cp1250"))

    assert main(["modbus", "import", str(tmp_path / name)]) != 0
    assert "not UTF-8; save it as" in capsys.readouterr().err


def test_included_file_in_a_code_page_is_reported(tmp_path, capsys):
    (tmp_path / "more.yaml").write_bytes("{name: Przepływ, address: 1}".encode("cp1250"))
    hub = "modbus: [{type: tcp, sensors: [{name: Level, address: 0}, !include more.yaml ]}]"
    (tmp_path / "modbus.yaml").write_text(hub)

    assert main(["modbus", "import", str(tmp_path / "modbus.yaml")]) == 0
    assert "save the file as UTF-8" in capsys.readouterr().err
