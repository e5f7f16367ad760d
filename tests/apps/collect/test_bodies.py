# SPDX-License-Identifier: Apache-2.0
from __future__ import annotations

import asyncio
import gzip
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heliograph.apps.collect._bodies import (
    BodyError,
    TruncatedBodyError,
    decompress_body,
    read_body,
)

BOMB = gzip.compress(bytes(50 * 2**20), mtime=0)
LIMIT = 100


def read(parts: list[bytes], length: str | None = None, *, cut_off: bool = False) -> bytes:
    """Read a body that arrives in these chunks."""
    messages = [{"type": "http.request", "body": part, "more_body": True} for part in parts]
    if cut_off:
        messages.append({"type": "http.disconnect"})
    else:
        messages.append({"type": "http.request", "body": b"", "more_body": False})
    pending = iter(messages)

    async def receive():
        return next(pending)

    return asyncio.run(read_body(receive, length, LIMIT))


def test_body_chunks_are_joined():
    assert read([b"abc", b"def"], "6") == b"abcdef"
    assert read([bytes(LIMIT)]) == bytes(LIMIT)
    assert read([]) == b""


@pytest.mark.security
@pytest.mark.parametrize(("parts", "length"), [([], "101"), ([bytes(60), bytes(41)], None)])
def test_oversized_body_is_rejected_with_413(parts, length):
    with pytest.raises(BodyError, match="100 ") as raised:
        read(parts, length)

    assert raised.value.status == 413


def test_truncated_body_raises():
    with pytest.raises(TruncatedBodyError):
        read([b"abc"], "4", cut_off=True)


@pytest.mark.parametrize("encoding", [None, "identity", " Identity "])
def test_uncompressed_body_is_unchanged(encoding: str | None) -> None:
    assert decompress_body(b"abc", encoding) == b"abc"


@pytest.mark.thorough
@given(st.lists(st.binary(max_size=300), min_size=1, max_size=3))
def test_multi_member_gzip_is_decompressed(parts: list[bytes]) -> None:
    assert decompress_body(b"".join(map(gzip.compress, parts)), "gzip") == b"".join(parts)


@pytest.mark.medium
@given(st.binary(max_size=300))
def test_deflate_uses_the_zlib_format(body: bytes) -> None:
    assert decompress_body(zlib.compress(body), "Deflate") == body


@pytest.mark.security
@pytest.mark.parametrize("limit", [0, 1, 5, 6])
def test_decompression_limit_is_exact(limit: int) -> None:
    body = gzip.compress(bytes(limit))

    assert decompress_body(body, "gzip", limit) == bytes(limit)
    with pytest.raises(BodyError, match=f"limit of {limit} bytes"):
        decompress_body(gzip.compress(bytes(limit + 1)), "gzip", limit)


@pytest.mark.parametrize(
    ("body", "encoding", "status"),
    [
        (b"abc", "br", 415),
        (b"abc", "gzip, gzip", 415),
        (b"abc", "gzip", 400),
        (b"", "gzip", 400),
        (gzip.compress(b"abc", mtime=0)[:-1], "gzip", 400),
        (gzip.compress(b"abc", mtime=0) + b"rest", "gzip", 400),
        (zlib.compress(b"abc"), "gzip", 400),
        (BOMB, "gzip", 413),
        (gzip.compress(b"abc", mtime=0) + BOMB, "gzip", 413),
    ],
)
def test_invalid_compressed_body_is_rejected_with_its_status(
    body: bytes, encoding: str, status: int
) -> None:
    with pytest.raises(BodyError) as raised:
        decompress_body(body, encoding)

    assert raised.value.status == status
