# SPDX-License-Identifier: Apache-2.0
"""Recorded calls of ModBoss's codecs, and the results that heliograph changes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heliograph.modboss import CodecError, Metadata
from heliograph.modboss.codecs import codec
from tests.modboss.codec_vectors import check_vector, load_vectors, main, run_vector

RECORDED = Path(__file__).parents[1] / "data" / "modboss" / "encoding_vectors.jsonl"
VECTORS = list(load_vectors(RECORDED))
DEMANDED = [each for each in VECTORS if each["demand"] == "strict"]
REGISTER = Metadata("t", "holding_register", 1, {})


def test_recording_is_complete() -> None:
    assert (len(VECTORS), len(DEMANDED)) == (386, 378)


@pytest.mark.thorough
@pytest.mark.parametrize("vector", DEMANDED, ids=lambda vector: vector["id"])
def test_modboss_codec_matches_the_recording(vector: dict[str, Any]) -> None:
    assert check_vector(vector) is None


@pytest.mark.parametrize("negative", [-1, -2, -32767, -32768])
def test_negative_integer_is_encoded_as_twos_complement(negative: int) -> None:
    assert codec("signed_int").encode(negative, REGISTER) == 0x10000 + negative


@pytest.mark.parametrize("value", [1.0, 1.5])
def test_unsigned_int_rejects_floats(value: float) -> None:
    with pytest.raises(CodecError, match=r"not an integer from 0 to 65535"):
        codec("unsigned_int").encode(value, REGISTER)


def test_runner_counts_passing_vectors(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([str(RECORDED)]) == 0
    assert capsys.readouterr().out.startswith("378 passed, 0 failed")


@pytest.mark.parametrize(
    "recorded",
    [
        {"ok": 1},
        {"ok": 5.0},
        {"raise": {"code": "no_clause"}},
        {"error": {"code": "out_of_range"}},
    ],
)
def test_runner_detects_a_different_result(recorded: dict[str, Any]) -> None:
    vector = {"codec": "raw", "direction": "decode", "input": 5}

    assert run_vector(vector) == {"ok": 5}
    assert check_vector(vector | {"result": {"ok": 5}}) is None
    assert check_vector(vector | {"result": recorded}) is not None


def test_runner_compares_error_codes_and_parameters() -> None:
    (vector,) = [each for each in VECTORS if each["id"] == "ascii.encode.317"]
    error = vector["result"]["error"]

    for key, value in {"code": "not_ascii", "max_chars": 3, "registers": 2}.items():
        assert check_vector(vector | {"result": {"error": error | {key: value}}}) is not None
