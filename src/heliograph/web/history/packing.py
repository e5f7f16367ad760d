# SPDX-License-Identifier: Apache-2.0
"""How spans and log records lie in the file: two lines of JSON.

The first line has what describes them: ids, times, the process. The second has what they say, which
is what a search looks at. Otherwise the number of an order would be found in ids and times as well.
The keys are left out, so that a search for "status" finds no span that only has one.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

_ABOUT_SPAN: Final = ("id", "parent", "from", "start", "took", "retry", "links")
_SAID_BY_SPAN: Final = ("name", "kind", "status", "message", "attributes")
_OF_SPAN: Final = _ABOUT_SPAN + _SAID_BY_SPAN
_ABOUT_LOG: Final = ("at", "severity", "from", "trace", "span")
_SAID_BY_LOG: Final = ("name", "body", "attributes")
_decode: Final = json.JSONDecoder().raw_decode


def as_json(data: object) -> str:
    """Return the shortest JSON of plain data, on one line."""
    return json.dumps(data, ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def pack_spans(spans: Sequence[Mapping[str, Any]]) -> bytes:
    """Return the spans of a trace, compressed."""
    about = [
        [*(each[key] for key in _ABOUT_SPAN), [event["at"] for event in each["events"]]]
        for each in spans
    ]
    said_ = [
        [
            *(each[key] for key in _SAID_BY_SPAN),
            [[event["name"], event["attributes"]] for event in each["events"]],
        ]
        for each in spans
    ]
    return zlib.compress(f"{as_json(about)}\n{as_json(said_)}".encode(), 1)


def outline_spans(data: bytes) -> Iterator[dict[str, Any]]:
    """Yield the spans that `pack_spans` has packed, as far as is needed to choose among them.

    An outline holds only texts and numbers, so Python's garbage collector does not track it.
    Thousands of whole spans would start a collection of the whole service, which stops its threads.
    """
    lines = map(_items, zlib.decompress(data).decode().split("\n"))
    for (about, about_text), (told, told_text) in zip(*lines, strict=True):
        yield {
            "id": about[0],
            "parent": about[1],
            "from": about[2],
            "start": about[3],
            "took": about[4],
            "retry": about[5],
            "name": told[0],
            "status": told[2],
            "about": about_text,
            "told": told_text,
        }


def _items(array: str) -> Iterator[tuple[Any, str]]:
    """Yield each item of an array that `as_json` has written, with its text."""
    begin, last = 1, len(array) - 1
    while begin < last:
        item, end = _decode(array, begin)
        yield item, array[begin:end]
        begin = end + 1


def whole_span(outline: Mapping[str, Any]) -> dict[str, Any]:
    """Return the span of an outline, with its attributes and events."""
    (*about, times), (*told, events) = json.loads(outline["about"]), json.loads(outline["told"])
    span: dict[str, Any] = dict(zip(_OF_SPAN, about + told, strict=True))
    span["events"] = [
        {"at": at, "name": name, "attributes": attributes}
        for at, (name, attributes) in zip(times, events, strict=True)
    ]
    return span


def pack_log(log: Mapping[str, Any]) -> str:
    """Return a log record."""
    parts = ([log[key] for key in keys] for keys in (_ABOUT_LOG, _SAID_BY_LOG))
    return "\n".join(map(as_json, parts))


def unpack_log(data: str) -> dict[str, Any]:
    """Return the log record that `pack_log` has packed."""
    about, told = map(json.loads, data.split("\n"))
    return dict(zip((*_ABOUT_LOG, *_SAID_BY_LOG), (*about, *told), strict=True))


def said(data: bytes | str, *, ids: bool) -> bytes:
    """Return in small letters what spans or a log record say; `ids` adds what describes them."""
    text = data.encode() if isinstance(data, str) else zlib.decompress(data)
    return text.lower() if ids else text[text.index(b"\n") :].lower()
