# SPDX-License-Identifier: Apache-2.0
"""Imports vendors' register tables and other tools' Modbus configurations as device files.

A table passes through these modules in order. `sheets` reads the file, using `text_tables` to find
the columns of plain text. `headings` finds the header, `columns` assigns each column a role, and
`register_table` infers the table's conventions. `cells` and `register_types` parse cells,
`row_interpretation` turns each row into an entry, and `table_entries` refines entries from the
adjacent ones. `proposed_device_file` writes the file, and `trial_reads` resolves ambiguous options
by reading a real device.

`configured_devices` defines the result type of the configuration importers.
"""
