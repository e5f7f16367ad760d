# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import base64
import contextlib
import json
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.collect import (
    Batch,
    ExponentialPoint,
    HistogramPoint,
    MalformedError,
    NumberPoint,
    Scope,
    Source,
    Span,
    SpanEvent,
    SpanLink,
    SummaryPoint,
    decode,
)
from heliograph.apps.collect._decoding import Encoding, success_response_body
from heliograph.apps.collect._model import Signal
from tests.support.otlp_samples import TRACE_ID, logs_request, metrics_request, traces_request


def otlp_json(request: Message) -> bytes:
    """Encode a request as OTLP/JSON, whose IDs are hexadecimal."""
    document = json_format.MessageToDict(request)

    def hex_encode_ids(value: Any) -> Any:
        if isinstance(value, list):
            return [hex_encode_ids(item) for item in value]
        if isinstance(value, dict):
            return {
                key: base64.b64decode(item).hex()
                if key in {"traceId", "spanId", "parentSpanId"}
                else hex_encode_ids(item)
                for key, item in value.items()
            }
        return value

    return json.dumps(hex_encode_ids(document)).encode()


def decode_both_encodings(signal: Signal, request: Message) -> Batch:
    """Decode a request from protobuf and from JSON, and check that the results match."""
    batch = decode(signal, request.SerializeToString(), "protobuf")
    assert decode(signal, otlp_json(request), "json") == batch
    return batch


def test_all_span_fields_are_decoded() -> None:
    expected = Span(
        source=Source(
            {"service.name": "shop"},
            "https://resource.example/1",
            Scope("shop", "1.0.0", "https://shop.example/1", {"plan": True}),
        ),
        trace_id=TRACE_ID,
        span_id="b7ad6b7169203331",
        parent_id="00f067aa0ba902b7",
        name="checkout",
        kind="server",
        start=1_000,
        end=5_000,
        status="error",
        status_message="no money",
        attributes={
            "string": "text",
            "int": -5,
            "double": 0.5,
            "bytes": b"\x00\xff",
            "array": [1, False],
            "map": {"deep": 2},
            "nothing": None,
        },
        events=(SpanEvent(2_000, "retry", {"attempt": 2}),),
        links=(SpanLink(TRACE_ID, "00f067aa0ba902b7", {}),),
        trace_state="vendor=1",
        flags=257,
    )

    assert decode_both_encodings("traces", traces_request()) == Batch(spans=(expected,))
    assert expected.duration == 4_000
    assert expected.source.service == "shop"


def test_all_metric_kinds_are_decoded() -> None:
    batch = decode_both_encodings("metrics", metrics_request())

    assert [
        (metric.name, metric.kind, metric.temporality, metric.monotonic) for metric in batch.metrics
    ] == [
        ("gauge", "gauge", None, None),
        ("sum", "sum", "delta", True),
        ("histogram", "histogram", "cumulative", None),
        ("exponential", "exponential_histogram", "unspecified", None),
        ("summary", "summary", None, None),
    ]
    assert [metric.points for metric in batch.metrics] == [
        (NumberPoint({}, 0, 2, 20.5), NumberPoint({}, 0, 0, None)),
        (NumberPoint({}, 1, 2, 3),),
        (
            HistogramPoint({}, 0, 0, 3, 6.0, 1.0, 3.0, (2.0,), (1, 2)),
            HistogramPoint({}, 0, 0, 1, None, None, None, (), ()),
        ),
        (
            ExponentialPoint({}, 0, 0, 3, 1.0, -1.0, 2.0, 1, 1, 2, (1,), -1, (1,)),
            ExponentialPoint({}, 0, 0, 0, None, None, None, 0, 0, 0, (), 0, ()),
        ),
        (SummaryPoint({}, 0, 0, 2, 3.0, ((0.5, 1.5),)),),
    ]
    assert (batch.metrics[0].unit, batch.metrics[0].description) == ("Cel", "Heat")


def test_log_event_is_decoded_without_its_all_zero_span_id() -> None:
    (log,) = decode_both_encodings("logs", logs_request()).logs

    assert (log.event_name, log.body, log.attributes) == (
        "shop.order.placed",
        "placed",
        {"count": 3},
    )
    assert (log.time, log.observed, log.severity, log.severity_text) == (1, 2, 13, "WARN")
    assert (log.trace_id, log.span_id) == (TRACE_ID, None)
    assert log.source.service == ""


def test_non_string_service_name_is_converted() -> None:
    assert Source({"service.name": 5}, "", Scope("", "", "", {})).service == "5"


def test_unknown_span_kind_is_unspecified() -> None:
    request = traces_request()
    request.resource_spans[0].scope_spans[0].spans[0].kind = 77  # type: ignore[assignment]  # deliberately invalid

    (span,) = decode("traces", request.SerializeToString(), "protobuf").spans

    assert span.kind == "unspecified"


def test_json_accepts_unknown_keys_and_enum_names() -> None:
    document = {
        "resourceSpans": [
            {"scopeSpans": [{"spans": [{"kind": "SPAN_KIND_CLIENT", "spanId": "0A", "newer": {}}]}]}
        ]
    }

    (span,) = decode("traces", json.dumps(document).encode(), "json").spans

    assert (span.kind, span.span_id) == ("client", "0a")


def decode_json_spans(*spans):
    document = {"resourceSpans": [{"scopeSpans": [{"spans": spans}]}]}
    return decode("traces", json.dumps(document).encode(), "json").spans


def test_lone_surrogate_in_json_is_replaced():
    spans = decode_json_spans({"name": "half \ud83d"}, {"name": "whole 😀"})

    assert [span.name for span in spans] == ["half \ufffd", "whole 😀"]


def test_parent_id_with_a_snake_case_key_is_hexadecimal():
    (span,) = decode_json_spans({"parent_span_id": "00f067aa0ba902b7"})

    assert span.parent_id == "00f067aa0ba902b7"


@pytest.mark.parametrize("encoding", ["protobuf", "json"])
def test_empty_request_is_valid(encoding: Encoding) -> None:
    assert decode("traces", b"{}" if encoding == "json" else b"", encoding) == Batch()


@pytest.mark.parametrize(
    ("body", "encoding"),
    [
        (b"\xff\xff\xff", "protobuf"),
        (b"{}", "protobuf"),
        (b"", "json"),
        (b"[]", "json"),
        (b"null", "json"),
        (b'{"resourceSpans": 5}', "json"),
        (b'{"resourceSpans": [{"scopeSpans": [{"spans": [{"traceId": "xyz"}]}]}]}', "json"),
        (b'{"resourceSpans": [{"scopeSpans": [{"spans": [{"kind": 1e400}]}]}]}', "json"),
        (b"\xff", "json"),
        (b"[" * 100_000, "json"),
        (b'{"a":' * 100_000, "json"),
    ],
)
def test_malformed_request_is_rejected(body: bytes, encoding: Encoding) -> None:
    with pytest.raises(
        MalformedError, match=f"not a valid ExportTraceServiceRequest in {encoding}: "
    ):
        decode("traces", body, encoding)


@pytest.mark.medium
@given(st.binary(max_size=200), st.sampled_from(["traces", "metrics", "logs"]))
def test_arbitrary_bytes_decode_or_raise_malformed_error(body: bytes, signal: Signal) -> None:
    for encoding in ("protobuf", "json"):
        with contextlib.suppress(MalformedError):
            assert isinstance(decode(signal, body, encoding), Batch)


def test_success_response_is_empty() -> None:
    assert success_response_body("logs", "protobuf") == b""
    assert success_response_body("logs", "json") == b"{}"


def test_json_id_survives_whatever_its_base64_digits_are():
    (span,) = decode_json_spans({"spanId": "fbfffbfffbfffbff"})

    assert span.span_id == "fbfffbfffbfffbff"
