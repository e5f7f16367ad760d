# SPDX-License-Identifier: Apache-2.0
"""Measure what dead Modbus units cost their neighbors on a shared line, on virtual time.

`plant` runs one case, and `report` describes the method. The results don't depend on the machine,
so this isn't a part of `make bench`. Run it with `python -m benchmarks.dead_units`.
"""
