# SPDX-License-Identifier: Apache-2.0
"""The storage format of spans and log records: two lines of JSON.

The first line is the header (IDs, timestamps and process). The second is the content, which is what
a search scans, so that an order number doesn't match IDs and timestamps. Field names are not
stored, so that a search for "status" doesn't match every span.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from heliograph.web._panels.calls import describe_call

_SPAN_HEADER: Final = ("id", "parent", "from", "start", "took", "retry", "links")
_SPAN_CONTENT: Final = ("name", "kind", "status", "message", "attributes")
_SPAN_FIELDS: Final = _SPAN_HEADER + _SPAN_CONTENT
_LOG_HEADER: Final = ("at", "severity", "from", "trace", "span")
_LOG_CONTENT: Final = ("name", "body", "attributes")
_decode: Final = json.JSONDecoder().raw_decode
_encode: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def as_json(data: object) -> str:
    """Serialize plain data as compact, single-line JSON."""
    return _encode(data)


def escape_surrogates(data: Any) -> Any:
    """Escape the lone surrogates in plain data, such as half an emoji, which UTF-8 can't encode."""
    if isinstance(data, str):
        return data if data.isascii() else data.encode("utf-8", "backslashreplace").decode()
    if isinstance(data, dict):
        return {key: escape_surrogates(value) for key, value in data.items()}
    if isinstance(data, list):
        return [escape_surrogates(item) for item in data]
    return data


def pack_spans(spans: Sequence[Mapping[str, Any]]) -> bytes:
    """Serialize and compress the spans of one trace."""
    header = [
        [*(span[key] for key in _SPAN_HEADER), [event["at"] for event in span["events"]]]
        for span in spans
    ]
    content = [
        [
            *(span[key] for key in _SPAN_CONTENT),
            [[event["name"], event["attributes"]] for event in span["events"]],
        ]
        for span in spans
    ]
    return zlib.compress(f"{as_json(header)}\n{as_json(content)}".encode(), 1)


def outline_spans(data: bytes) -> Iterator[dict[str, Any]]:
    """Yield a lightweight outline of each packed span, with enough fields to select among them.

    An outline holds only strings and numbers, so the garbage collector does not track it. Thousands
    of complete spans would trigger a full collection, which pauses the application's threads.
    """
    lines = map(_iter_json_items, zlib.decompress(data).decode().split("\n"))
    for (header, header_text), (content, content_text) in zip(*lines, strict=True):
        span_id, parent_id, sender, start, duration, is_retry, _links, _event_times = header
        name, kind, status, _message, attributes, _events = content
        yield {
            "id": span_id,
            "parent": parent_id,
            "from": sender,
            "start": start,
            "took": duration,
            "retry": is_retry,
            "name": name,
            "status": status,
            "packed_header": header_text,
            "packed_content": content_text,
            **describe_call(kind, attributes),
        }


def _iter_json_items(array: str) -> Iterator[tuple[Any, str]]:
    """Yield each item of a compact JSON array together with its source text."""
    start = 1  # after the opening bracket
    while start < len(array) - 1:
        item, end = _decode(array, start)
        yield item, array[start:end]
        start = end + 1


def expand_outline(outline: Mapping[str, Any]) -> dict[str, Any]:
    """Expand an outline into a complete span with attributes and events."""
    *header, times = json.loads(outline["packed_header"])
    *content, events = json.loads(outline["packed_content"])
    span: dict[str, Any] = dict(zip(_SPAN_FIELDS, header + content, strict=True))
    span["events"] = [
        {"at": at, "name": name, "attributes": attributes}
        for at, (name, attributes) in zip(times, events, strict=True)
    ]
    return span


def pack_log(log: Mapping[str, Any]) -> str:
    """Serialize a log record."""
    parts = ([log[key] for key in keys] for keys in (_LOG_HEADER, _LOG_CONTENT))
    return "\n".join(map(as_json, parts))


def unpack_log(data: str) -> dict[str, Any]:
    """Deserialize the result of `pack_log`."""
    header, content = map(json.loads, data.split("\n"))
    return dict(zip((*_LOG_HEADER, *_LOG_CONTENT), (*header, *content), strict=True))


def searchable_text(data: bytes | str, *, with_header: bool) -> bytes:
    """Return the content of packed spans or a log record as UTF-8."""
    text = data.encode() if isinstance(data, str) else zlib.decompress(data)
    return text if with_header else text[text.index(b"\n") :]
