# SPDX-License-Identifier: Apache-2.0
"""Responses are parsed, and requests are split, as protobuf's generated classes would."""

from __future__ import annotations

import pytest
from google.rpc.status_pb2 import Status
from hypothesis import given
from hypothesis import strategies as st

from heliograph.otel._delivery.disk_buffer_requests import _slice_request
from heliograph.otel._delivery.otlp_messages import REQUESTS
from heliograph.otel._delivery.otlp_responses import read_message, read_response
from heliograph.otel._delivery.protobuf import format_server_message
from tests.support.scripted_collector import RESPONSE_TYPES

REJECTED_FIELDS = {
    "traces": "rejected_spans",
    "metrics": "rejected_data_points",
    "logs": "rejected_log_records",
}
METRIC_TYPES = ["gauge", "sum", "histogram", "exponential_histogram", "summary"]
UNKNOWN_FIELDS = b"\x18\x96\x01" + b"\x21" + bytes(8) + b"\x2d" + bytes(4) + b"\x32\x02hi"


@given(
    signal=st.sampled_from(list(REJECTED_FIELDS)),
    rejected=st.integers(-(2**63), 2**63 - 1),
    text=st.text(max_size=200),
)
def test_partial_success_is_read(signal, rejected, text):
    fields = {REJECTED_FIELDS[signal]: rejected, "error_message": text}
    response = RESPONSE_TYPES[signal](partial_success=fields).SerializeToString()

    result = read_response(UNKNOWN_FIELDS + response)

    assert (result.rejected, result.text) == (max(0, rejected), format_server_message(text))


def test_error_message_is_read():
    status = Status(code=8, message="quota exceeded", details=[{"type_url": "a", "value": b"b"}])

    assert read_message(status.SerializeToString()) == "quota exceeded"


@pytest.mark.parametrize(
    "content",
    [
        b"<!DOCTYPE html>",
        b"OK",
        b"\x00\x00",
        b"\x0a",
        b"\x0a\x05\x08",
        b"\x0a\x03\x12\x01\xff",
        b"\x09\x01",
        b"\x08" + b"\xff" * 11,
    ],
)
def test_malformed_response_is_rejected(content):
    with pytest.raises(ValueError, match="not a valid OTLP message"):
        read_response(content)


def build_request(signal: str, groups: list[list[int]]):
    """Return a request with a resource for each group, and an item for each of its numbers."""
    request = REQUESTS[signal]()
    for index, numbers in enumerate(groups):
        if not numbers:
            continue
        names = {"schema_url": f"resource {index}"}
        if signal == "traces":
            spans = [{"start_time_unix_nano": number} for number in numbers]
            request.resource_spans.add(scope_spans=[{"spans": spans, **names}], **names)
        elif signal == "logs":
            records = [{"time_unix_nano": number} for number in numbers]
            request.resource_logs.add(scope_logs=[{"log_records": records, **names}], **names)
        else:
            data = {"data_points": [{"time_unix_nano": number} for number in numbers]}
            metric = {"name": "queue.size", METRIC_TYPES[index % len(METRIC_TYPES)]: data}
            request.resource_metrics.add(scope_metrics=[{"metrics": [metric], **names}], **names)
    return request


@pytest.mark.parametrize("signal", list(REJECTED_FIELDS))
@pytest.mark.parametrize(("start", "stop"), [(0, 9), (0, 1), (1, 4), (3, 8), (8, 9), (4, 4)])
def test_slice_keeps_its_items_with_their_resources_and_scopes(signal, start, stop):
    groups = [[0, 1], [2], [3, 4, 5], [6], [7, 8]]
    kept = [[number for number in group if start <= number < stop] for group in groups]

    sliced = _slice_request(signal, build_request(signal, groups).SerializeToString(), start, stop)

    assert REQUESTS[signal].FromString(sliced) == build_request(signal, kept)
