# SPDX-License-Identifier: Apache-2.0
"""Select the parts of `standalone_runtime` that a catalog needs."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from heliograph.catalog import redaction
from heliograph.catalog.model import RESPONSE_STATUS, UNDER_WAY

if TYPE_CHECKING:
    from collections.abc import Mapping

_TEMPLATE_PATH: Final = Path(__file__).with_name("standalone_runtime.py")
_MARKER: Final = re.compile(r" *# (?:if: (\w+)|end)")
_IMPORT: Final = re.compile(r"^(from (?!__future__)\S+ import |import )(.+)\n", re.MULTILINE)


def find_features(data: Mapping[str, Any], *, decorator: bool) -> dict[str, bool]:
    """Return whether the embedded catalog `data` needs each of the template's features.

    Args:
        data: The value of the module's `_CATALOG`.
        decorator: Whether any span can decorate a function.
    """
    spans, metrics = data["spans"].values(), data["metrics"].values()
    exported = [each for each in data["fields"].values() if each["attribute"]]
    attributes = {each["attribute"] for each in exported}
    types = {each["type"].removesuffix("[]") for each in exported}
    starts = {f"{name}.start" for name in data["spans"]}
    measured = {each.get("measurement") for each in metrics}
    named = any("name_keys" in each for each in spans)
    failures = any(each.get("failures") for each in (*spans, *data["events"].values()))
    return {
        "template": False,
        "events": bool(data["events"]),
        "spans": bool(spans),
        "decorator": decorator,
        "named": named,
        "unnamed": not named,
        "expected": any("expected" in each for each in spans),
        "failures": failures,
        "errors": failures or bool(spans),
        "status": RESPONSE_STATUS in attributes,
        "urls": not attributes.isdisjoint(redaction.URL_ATTRIBUTES),
        "metrics": bool(metrics),
        "start_metrics": any(starts.intersection(each["event"]) for each in metrics),
        "under_way": UNDER_WAY.name in measured - data["fields"].keys(),
        "conditions": any("keep" in each or "drop" in each for each in metrics),
        "arrays": any(each["type"].endswith("[]") for each in exported),
        "ints": "int" in types,
        "scalars": not types.isdisjoint({"bool", "float", "number"}),
        "bytes": not types.isdisjoint({"bytes", "map", "any"}),
        "json": not types.isdisjoint({"map", "any"}),
    }


def render_runtime(features: Mapping[str, bool]) -> str:
    """Return the runtime's source with the given features."""
    template = _TEMPLATE_PATH.read_text("utf-8")
    lines: list[str] = []
    conditions: list[bool] = []
    for line in template[template.index("from __future__") :].splitlines():
        marker = _MARKER.fullmatch(line)
        if marker and marker[1]:
            conditions.append(features[marker[1]])
        elif marker:
            conditions.pop()
        elif all(conditions):
            lines.append(line)
    source = re.sub(r"\n{4,}", "\n\n\n", "\n".join(lines)) + "\n"
    if not features["decorator"]:
        source = source.replace("function: Any = None, /, ", "/, ")
    if features["urls"]:
        source = source.replace("\n\n", "\n\nimport re\n", 1) + f"\n\n{_read_url_redaction()}"
    return source


def drop_unused_imports(source: str) -> str:
    """Remove the names that a module doesn't use from its top-level imports."""
    used = {node.id for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Name)}

    def keep_used(statement: re.Match[str]) -> str:
        names = [name for name in statement[2].split(", ") if name in used]
        return f"{statement[1]}{', '.join(names)}\n" if names else ""

    # Skip the docstring, in which a line may also start with "import".
    start = source.index("\nfrom __future__ import annotations\n\n")
    end = source.index("\n\n", source.index("\n\n", start) + 1) + 1
    return source[:start] + _IMPORT.sub(keep_used, source[start:end]) + source[end:]


def _read_url_redaction() -> str:
    """Return the URL section of `heliograph.catalog.redaction`."""
    source = Path(redaction.__file__).read_text("utf-8")
    start, end = source.index("# -- Redaction of URLs"), source.index("# -- Redaction of free text")
    # Public names could collide with the constants that are generated for events.
    section = re.sub(r"\b(REDACTED|HTTP_ROUTE|URL_ATTRIBUTES)\b", r"_\1", source[start:end])
    return section.rstrip() + "\n"
