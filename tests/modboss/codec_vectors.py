# SPDX-License-Identifier: Apache-2.0
"""Compares our codecs with recorded calls of ModBoss's.

    python -m tests.modboss.codec_vectors FILE...

Each line is one call: codec, direction, input, optional metadata, and the result, which is a value,
an error or a raise. A recorded raise matches any exception other than `CodecError`.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from heliograph.modboss import CodecError, Metadata
from heliograph.modboss.codecs import codec
from tests.modboss.golden.tagged_json import Atom, find_differences


def load_vectors(path: Path) -> Iterator[dict[str, Any]]:
    """Yield the calls in a file."""
    for line in path.read_text(encoding="utf-8").splitlines():
        yield json.loads(line)


def check_vector(vector: dict[str, Any]) -> str | None:
    """Describe how our result differs from the recorded one, or return None if it matches."""
    actual, recorded = run_vector(vector), vector["result"]
    if "raise" in recorded:
        return None if "raise" in actual else f"{actual} where it raised"
    return "; ".join(find_differences(_from_json(recorded), actual)) or None


def run_vector(vector: dict[str, Any]) -> dict[str, Any]:
    """Call the codec, and return its result in the format of the recording."""
    fields: dict[str, Any] = {"name": "t", "type": "holding_register", "address_count": 1}
    fields |= vector.get("metadata", {})
    metadata = Metadata(fields["name"], fields["type"], fields["address_count"], {})
    value = _from_json(vector["input"])
    try:
        return {"ok": getattr(codec(vector["codec"]), vector["direction"])(value, metadata)}
    except CodecError as error:
        parameters = dict(error.parameters)
        if "value" in parameters:
            parameters["value_text"] = _format_like_modboss(parameters.pop("value"))
        return {"error": {"code": error.code, **parameters}}
    except Exception as error:  # noqa: BLE001 - whatever it is, it counts as a raise
        return {"raise": repr(error)}


def _from_json(value: Any) -> Any:
    """Convert a recorded value to Python, keeping atoms distinct from strings."""
    if isinstance(value, list):
        return [_from_json(element) for element in value]
    match value:
        case {"$atom": str(name)}:
            return Atom(name)
        case {"$tuple": list(elements)}:
            return tuple(map(_from_json, elements))
        case {"$bytes": str(digits)}:
            return bytes.fromhex(digits)
        case dict():
            return {key: _from_json(element) for key, element in value.items()}
    return value


def _format_like_modboss(value: Any) -> str:
    """Format a value as ModBoss does in errors: nil is empty, and a list is a charlist."""
    match value:
        case None:
            return ""
        case bool():
            return str(value).lower()
        case list():
            return "".join(map(chr, value))
        case Atom(name):
            return name
    return str(value)


def main(paths: list[str]) -> int:
    """Check the files, and print the totals and the first failures."""
    passed, failed = 0, []
    for path in paths:
        for vector in load_vectors(Path(path)):
            if vector["demand"] == "no":
                continue
            difference = check_vector(vector)
            if difference is None:
                passed += 1
            else:
                failed.append(f"{vector['id']}: {difference}")
    print(f"{passed} passed, {len(failed)} failed")
    print("\n".join(failed[:20]))
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
