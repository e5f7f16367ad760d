# SPDX-License-Identifier: Apache-2.0
"""Multiprocess metrics: the worker processes of a service share a directory.

Each worker writes its values to its own memory-mapped file, called a slot. Any worker can read all
slots and aggregate them, so workers never contact each other and nothing needs cleaning up.

    locks          one byte per slot; the kernel releases a worker's lock when the worker exits
    service.json   the service that owns the directory
    stream.json    the resource that exports the totals, and their values when it took over
    stream.unsent  exists while the last export is undelivered
    stream.zeros   exists while that export's zeros are undelivered too
    0.cells        the values of slot 0, as memory-mapped 8-byte floats
    0.series       the metrics and attributes of those cells, as append-only JSON lines

A new worker takes over the first free slot and continues from its totals. The number of slots
therefore never exceeds the peak number of workers, and totals never decrease.

`directory` validates the directory and manages the locks, `slot_files` reads and writes a slot's
two files, `mirror` copies a table's rows to cells, and `worker_totals` aggregates all slots.
`workers` is the interface that `Aggregate` uses, and `export_stream` has the rules for pushing.
"""
