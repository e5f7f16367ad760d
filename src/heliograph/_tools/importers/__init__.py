# SPDX-License-Identifier: Apache-2.0
"""Imports vendors' register tables and other tools' Modbus configurations as device files.

A table passes through these modules in order. `sheets` reads the file, using `text_tables` to find
the columns of plain text. `headings` finds the header, `columns` assigns each column a role, and
`register_table` infers the table's conventions. `cells`, `register_types` and `function_codes`
parse cells, `row_interpretation` turns each row into an entry, and `table_entries` and `row_notes`
refine it from the adjacent entries and from its prose. `proposed_device_file` writes the file,
`sample_rows` describes it, and `trial_reads` resolves ambiguous options by reading a real device.

A doubt about a whole column is one warning, and a doubt about one cell is a note on its row. A
draft doesn't load while it has a warning or an open option, and a row is commented out if a note
questions its value.

`configured_devices` defines the result type of the configuration importers.
"""
