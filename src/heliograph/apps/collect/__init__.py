# SPDX-License-Identifier: Apache-2.0
"""An embedded OTLP receiver, and terminal views of the data it receives.

Use it as a local collector during development, or to assert on exported telemetry in tests:

    batches = []
    with Receiver(batches.append) as receiver:
        bridge = heliograph.otel.configure(endpoint=f"http://{receiver.http}")
        ...

Requires the `otel` extra, and `otel-grpc` for gRPC.
"""

from __future__ import annotations

from heliograph._util.import_errors import Extra

with Extra("otel", "heliograph.apps.collect"):
    from heliograph.apps.collect._decoding import decode
    from heliograph.apps.collect._model import (
        Batch,
        ExponentialPoint,
        HistogramPoint,
        Log,
        Metric,
        NumberPoint,
        Scope,
        Source,
        Span,
        SpanEvent,
        SpanLink,
        SummaryPoint,
        Value,
    )
    from heliograph.apps.collect._receiver import Address, Receiver
    from heliograph.apps.collect.errors import BusyError, MalformedError

__all__ = [
    "Address",
    "Batch",
    "BusyError",
    "ExponentialPoint",
    "HistogramPoint",
    "Log",
    "MalformedError",
    "Metric",
    "NumberPoint",
    "Receiver",
    "Scope",
    "Source",
    "Span",
    "SpanEvent",
    "SpanLink",
    "SummaryPoint",
    "Value",
    "decode",
]
