# SPDX-License-Identifier: Apache-2.0
"""Generate random valid catalogs that use every key of the catalog format."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any, get_args

from heliograph.catalog._model import TYPES, Severity, SpanKind, Stability

if TYPE_CHECKING:
    from collections.abc import Sequence

TEXTS = ["Plain", '"Quoted" words', "It's a back\\slash", "Größe {x} ✓", "word " * 30 + "end"]
QUICK_SEEDS = range(33)
"""Seeds whose catalogs together use every key of the format."""
SAMPLE_VALUES: dict[str, list[Any]] = {
    "string": ["red", "true", "1", ""],
    "int": [-1, 0, 2**40],
    "float": [0.5, 1e-9, 1e30],
    "number": [1, 2.5],
    "bool": [True, False],
}


def generate_catalog(seed: int) -> dict[str, Any]:
    """Return the values of a catalog file. The same seed returns the same catalog."""
    return _Generator(Random(seed)).catalog()


class _Generator:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.fields: dict[str, dict[str, Any]] = {}

    def maybe(self, **values: Any) -> dict[str, Any]:
        """Return a random subset of the keys."""
        return {key: value for key, value in values.items() if self.random.random() < 0.4}

    def some(self, items: Sequence[Any]) -> list[Any]:
        """Return a non-empty random subset, in random order."""
        return self.random.sample(items, self.random.randint(1, len(items)))

    def uses(self, names: Sequence[str]) -> list[str]:
        """Return references to the fields, some of them optional."""
        return [name + self.random.choice(["", "?"]) for name in names]

    def documentation(self) -> dict[str, Any]:
        return {"brief": self.random.choice(TEXTS)} | self.maybe(
            note="Two\nlines",
            stability=self.random.choice(get_args(Stability)),
            deprecated={"note": self.random.choice(TEXTS)},
        )

    def exceptions(self) -> dict[str, Any]:
        return self.maybe(exceptions=self.random.choice(["text", "frames", "class"]))

    def alias(self, target: str) -> dict[str, Any]:
        deprecated = {"renamed_to": target} | self.maybe(note="Renamed")
        return {"deprecated": deprecated} | self.maybe(brief="Old", note="A note")

    def catalog(self) -> dict[str, Any]:
        # Metrics use these two fields, so every event and span has them.
        self.fields["size"] = {"type": "int", "unit": "By"} | self.documentation()
        self.fields["color"] = {"type": "string"} | self.documentation()
        self.fields["color"] |= self.maybe(key="shade", values=["red", "blue"])
        sections = [
            ("events", {"lib.sent": self.event(), "lib.done": self.event()}),
            ("spans", {"lib.send": self.span(), "lib.encode": self.documentation()}),
        ]
        sections[0][1].update(self.maybe(**{"lib.posted": self.alias("lib.sent")}))
        sections[0][1].update(self.maybe(**{"lib.ended": self.alias("lib.send.stop")}))
        sections[1][1].update(self.maybe(**{"lib.post": self.alias("lib.send")}))
        self.random.shuffle(sections)
        values = {
            "catalog": "lib",
            "version": "1.2.3",
            "brief": self.random.choice(TEXTS),
            **self.maybe(schema_url="https://example.org/1.2.3", stability="beta"),
            **self.exceptions(),
            "fields": self.fields,
            **dict(sections),
            "metrics": {f"lib.metric{number}": self.metric() for number in range(3)},
        }
        if any("color" in metric.get("tags", ()) for metric in values["metrics"].values()):
            values |= self.maybe(subject=["color"])
        return values

    def add_fields(self, types: Sequence[str]) -> list[str]:
        """Declare up to two new fields, and return their names."""
        names = []
        for _ in range(self.random.randrange(3)):
            name = f"field{len(self.fields)}"
            self.fields[name] = self.field(name, self.random.choice(types))
            names.append(name)
        return names

    def field(self, name: str, field_type: str) -> dict[str, Any]:
        field = {"type": field_type} | self.documentation()
        field |= self.maybe(
            key=f"{name}_key",
            unit=self.random.choice(["ms", "ns", "1", "{item}"]),
            attribute=self.random.choice([f"custom.{name}", "none"]),
            cardinality=self.random.choice(["low", "high"]),
            sensitivity=self.random.choice(["public", "sensitive"]),
            deprecated={"renamed_to": "color"},
        )
        if samples := SAMPLE_VALUES.get(field_type.removesuffix("[]")):
            examples = [self.some(samples)] if field_type.endswith("[]") else self.some(samples)
            field |= self.maybe(values=self.some(samples), examples=examples)
        if field_type in SAMPLE_VALUES:
            may_propagate = field.get("sensitivity") != "sensitive"
            field |= self.maybe(context="baggage" if may_propagate else "local")
        erlang = self.maybe(key=f"{name}_on_node", nullable=False)
        if field.get("unit") == "ns":
            erlang |= self.maybe(unit=self.random.choice(["s", "ms", "us"]))
        if field_type in SAMPLE_VALUES:
            erlang |= self.maybe(type=self.random.choice(["atom", "integer"]))
        return field | self.maybe(erlang=erlang)

    def event(self) -> dict[str, Any]:
        measurements = [*self.add_fields(["int", "float", "number"]), "duration"]
        metadata = self.add_fields(TYPES) + self.some(["kind", "reason", "stacktrace"])
        return {
            **self.documentation(),
            **self.exceptions(),
            **self.maybe(severity=self.random.choice(get_args(Severity)), log=False),
            "measurements": self.uses(["size", *measurements]),
            "metadata": self.uses(["color", *metadata]),
        }

    def stage(self, *measurements: str) -> dict[str, Any]:
        return {
            "measurements": self.uses([*measurements, *self.add_fields(["int", "float"])]),
            "metadata": self.uses(self.add_fields(TYPES)),
        }

    def span(self) -> dict[str, Any]:
        ending = {"event": "lib.done"}
        ending |= self.maybe(emits="exception", when={"color": "red"}, set={"color": "blue"})
        return {
            **self.documentation(),
            **self.exceptions(),
            **self.maybe(
                kind=self.random.choice(get_args(SpanKind)),
                span_name=self.random.choice(["send", "send {color}"]),
                expected=self.some(["KeyError", "json.JSONDecodeError"]),
                schedule=self.schedule(),
                start=self.stage(),
                exception=self.stage(),
                erlang=self.maybe(ended_by=[ending], inner="lib.encode", leaf=True),
            ),
            "metadata": self.uses(["color", *self.add_fields(TYPES)]),
            "stop": self.stage("size"),
        }

    def schedule(self) -> object:
        schedule = {"every": "1d"} | self.maybe(grace="3h", severity="page", labels={"team": "a"})
        schedule |= self.maybe(retired={"job": self.random.choice(["old", ["old", "older"]])})
        named = [schedule | {"keep": {"color": color}} for color in ("red", "blue")]
        return self.random.choice([schedule, named])

    def metric(self) -> dict[str, Any]:
        instrument = self.random.choice(["counter", "sum", "last_value", "histogram", "summary"])
        metric: dict[str, Any] = {"instrument": instrument, "measurement": "size"}
        metric |= self.documentation()
        metric["event"] = self.random.choice(
            ["lib.sent", "lib.send", ["lib.send.stop", "lib.sent"]]
        )
        tags = ["color", "error.type"] if metric["event"] == "lib.send" else ["color"]
        metric |= self.maybe(tags=self.some(tags), cardinality_limit=self.random.randint(1, 3000))
        metric |= self.maybe(**{self.random.choice(["keep", "drop"]): {"color": ["red"]}})
        alert = {self.random.choice(["above", "below"]): self.random.choice([0, 2.5])}
        alert |= self.maybe(severity="page", summary="Look", **{"for": "1m"})
        if instrument in {"counter", "sum", "histogram"}:
            alert |= self.maybe(over=self.random.choice(["5m", "1h"]))
        if instrument != "counter":
            metric |= self.maybe(unit="KiBy")
        if instrument == "counter" and self.random.random() < 0.5:
            del metric["measurement"]
        elif instrument == "sum" and self.random.random() < 0.5:
            metric |= {"event": "lib.send", "measurement": "under_way", "unit": "{operation}"}
        elif instrument == "sum":
            metric |= self.maybe(monotonic=False)
        elif instrument == "last_value":
            metric["tags"] = ["color"]
            metric |= self.maybe(ended_by="lib.done", readings=True, workers="max")
            metric |= self.maybe(expired_by="lib.done")
        elif instrument == "histogram":
            metric |= self.maybe(buckets=self.random.choice(["exponential", [0, 0.5, 10]]))
            alert["quantile"] = self.random.choice([0.5, 0.99])
        return metric | self.maybe(alert=self.extend_alert(alert, metric))

    def extend_alert(self, alert: dict[str, Any], metric: dict[str, Any]) -> object:
        """Return the alert as it is, or with syntax that is newer than heliograph 0.4.0."""
        tags = metric.get("tags", [])
        choices: list[object] = [
            alert,
            alert | {"labels": {"team": "mail"}},
            alert | {"note": "Two\nlines"},
        ]
        if "color" in tags:
            choices.append(alert | {"drop": {"color": "red"}})
        if metric["instrument"] == "last_value" and "readings" not in metric:
            choices.append(alert | {"over": "2m"})
        if metric["instrument"] in {"counter", "histogram"}:
            choices.append([alert, {"when": "stalled"}])
            if "error.type" in tags:
                choices.append({"when": "failing", "above": 0.1})
        return self.random.choice(choices)
