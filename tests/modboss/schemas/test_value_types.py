# SPDX-License-Identifier: Apache-2.0
"""The options that declare what a value is."""

import pytest

from heliograph.modboss import Schema, SchemaError, input_register

FILES = {
    "meter.yaml": "input_registers:\n  e: {address: 0, codec: uint16, scale_factor: 1, "
    "quantity: gas, kind: total_increasing, display_name: 2024}\n",
    "meter.csv": "name,type,address,quantity,kind,display name\n"
    "e,input_register,0,gas,total_increasing,2024\n",
}


@pytest.mark.parametrize("file", FILES)
def test_device_file_declares_quantity_kind_and_display_name(tmp_path, file):
    (tmp_path / file).write_text(FILES[file])

    found = Schema.from_file(tmp_path / file).mappings["e"]

    assert (found.quantity, found.kind, found.display_name) == ("gas", "total_increasing", "2024")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"quantity": "enrgy"}, "quantity is 'enrgy'; did you mean .?energy"),
        ({"kind": "daily"}, "kind is 'daily'; expected one of measurement, total, "),
        ({"kind": ["total"]}, "it must be a string"),
    ],
)
def test_invalid_quantity_or_kind_is_rejected(options, message):
    with pytest.raises(SchemaError, match=message):

        class Meter(Schema):
            energy = input_register(0, **options)
