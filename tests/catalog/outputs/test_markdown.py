# SPDX-License-Identifier: Apache-2.0
"""The contents of a catalog's reference page, and its Sphinx build."""

from __future__ import annotations

import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from markdown_it import MarkdownIt

from heliograph.catalog.loading.loader import load_text
from heliograph.catalog.model import Document
from heliograph.catalog.outputs import markdown
from heliograph.catalog.outputs.markdown import escaped
from heliograph.catalog.prometheus_names import alert_name
from tests.support.alert_catalogs import COUNTER, GAUGE, UPTIME, alert_catalog
from tests.support.processes import run_process

CONF = """
extensions = ["myst_parser"]
source_suffix = {".md": "markdown"}
myst_enable_extensions = ["colon_fence", "deflist", "fieldlist", "dollarmath", "attrs_inline"]
myst_heading_anchors = 3
html_theme = "furo"
"""


@pytest.mark.slow
def test_sphinx_builds_the_pages_without_a_warning(
    shop_catalog: Document, full_catalog: Document, tmp_path: Path
) -> None:
    source = tmp_path / "source"
    source.mkdir()
    (source / "conf.py").write_text(CONF)
    (source / "index.md").write_text("# Index\n\n```{toctree}\nshop\nall\n```\n")
    for document in (shop_catalog, full_catalog):
        (source / f"{document.name}.md").write_text(markdown.render(document))

    built = run_process(
        sys.executable, "-m", "sphinx", "-n", "-W", "-q", "-b", "html", source, tmp_path / "html"
    )

    assert built.returncode == 0, built.stderr
    page = (tmp_path / "html" / "all.html").read_text()
    assert 'id="event-all-everything"' in page or 'id="event-all.everything"' in page
    assert "code | bar" in re.sub("<[^>]+>", "", page)


def test_every_event_span_and_metric_has_a_target(any_catalog: Document) -> None:
    page = markdown.render(any_catalog)
    targets = set(re.findall(r"^\((.+)\)=$", page, re.MULTILINE))

    expected = {f"catalog-{any_catalog.name}"}
    expected |= {f"event-{e.name}" for e in any_catalog.events.values() if e.alias_of is None}
    expected |= {f"metric-{name}" for name in any_catalog.metrics}
    expected |= {
        f"span-{span.name}"
        for span in any_catalog.spans.values()
        if span.deprecated is None or span.deprecated.renamed_to is None
    }
    expected |= {
        f"alert-{alert_name(metric, alert).lower()}"
        for metric in any_catalog.metrics.values()
        for alert in metric.alerts
    }
    assert targets == expected


def test_every_link_has_its_target(any_catalog: Document) -> None:
    page = markdown.render(any_catalog)

    assert set(re.findall(r"\]\(#([^)]+)\)", page)) <= set(
        re.findall(r"^\((.+)\)=$", page, re.MULTILINE)
    )


@pytest.mark.parametrize(
    "line",
    [
        "| `count` | `{order}` | int | `shop.count` | How many |",
        ("| `amount` (optional) | `EUR` | float | `shop.amount` | What it costs. Examples: `12` |"),
        (
            "| `order_id` | string | `shop.order_id` | high | public "
            "| Number of the order. Examples: `A-17` |"
        ),
        "Exported as a log record with severity info. Stability: development.",
        "Exported as a span named `shop.checkout`, of kind internal. Stability: development.",
        "| Instrument | sum (counter) |",
        "| Event | [`shop.order.placed`](#event-shop.order.placed) |",
        "| Measurement | `count` |",
        "| Attributes | none |",
    ],
)
def test_shop_page_contains_the_expected_line(shop_catalog: Document, line: str) -> None:
    assert line in markdown.render(shop_catalog).splitlines()


@pytest.mark.parametrize(
    "line",
    [
        "Not logged. Stability: beta.",
        "Deprecated. Gone",
        "Deprecated. Work no more",
        "Note: \\# A note (with a mark).",
        "| `secret` | string | none | low | sensitive | A secret |",
        "| `outcome` | result | `error.type` | low | public | How it ended |",
        (
            "| `failure` | exception | `exception.type`, `exception.message` | low | public "
            "| What failed |"
        ),
        "| `secret_failure` | exception | `exception.type` | low | sensitive | What failed |",
        "| `secret_trace` | stacktrace | none | low | sensitive | Where it failed |",
        "| `level` | int | `all.level` | low | public | A level. One of `-1`, `0`, `1` |",
        "| `flag` | bool | `all.flag` | low | public | A flag. One of `true`, `false` |",
        "| `kept` | map | `all.kept` | high | public | A map. Examples: `[1, 2]` |",
        "| `dead` | string | `all.dead` | low | public | Of no use. Deprecated. Nobody reads it |",
        (
            "| `old_text` | string | `all.old_text` | low | public | An old text. Deprecated. "
            "Use `text`. Shorter |"
        ),
        "| `all.older` | [`all.everything`](#event-all.everything) | A better name |",
        "| `all.silent` | [`all.quiet`](#event-all.quiet) |  |",
        "| Include if | `class` is `a`, `b` and `one_of_very_many_words` is `gamma_ray` |",
        "| Exclude if | `class` is `c` |",
        "| Buckets | 0.1, 1 |",
        "| Buckets | exponential, base 2 |",
        "| Cardinality limit | 10 series |",
        "| Series removed by | [`all.everything`](#event-all.everything) |",
        "| Exported | every value, with its own timestamp |",
        "| Attributes | `server.address`, `error.type` |",
        "| Condition | increase over 5m above 0.5 |",
        "| Condition | increase over 1h30m below 1 |",
        "| Condition | value above 268435456 for 5m |",
        "| Condition | 0.99 quantile over 5m above 2.5 for 5m |",
        "| Condition | mean over 5m above 1 for 5m |",
        "| Condition | 0.5 quantile over 5m above 1 for 5m |",
        "Too much rest.",
    ],
)
def test_page_with_every_feature_contains_the_expected_line(
    full_catalog: Document, line: str
) -> None:
    assert line in markdown.render(full_catalog).splitlines()


@pytest.mark.parametrize(
    ("metric", "alert", "expected"),
    [
        (COUNTER, "when: failing, above: 0.1", '<a id="alert-shoppayfailing"></a>'),
        (COUNTER, "when: failing, above: 0.1", "failure ratio over 5m above 0.1"),
        (COUNTER, "when: stalled, over: 1h", "no activity within 1h"),
        (GAUGE, "when: stalled", "no decrease within 5m"),
        (UPTIME, "when: down", "no data within 5m"),
        (COUNTER, "above: 1, drop: {lane: [1, 2]}", "| Exclude if | `lane` is `1`, `2` |"),
        (COUNTER, "above: 1, labels: {team: a|b}", r"| Labels | `team=a\|b` |"),
        (COUNTER, "above: 1, note: Check <b> in `top`", r"Check \<b\> in `top`."),
    ],
)
def test_alert_section_shows_each_key(metric: str, alert: str, expected: str) -> None:
    page = markdown.render(load_text(alert_catalog(metric, alert)))

    assert expected in page.partition("## Alerts")[2]


def test_foreign_event_is_not_linked(full_catalog: Document) -> None:
    metric = replace(full_catalog.metrics["all.work.duration"], events=("other.happened",))
    alert = replace(metric.alert, quantile=None) if metric.alert else None
    document = replace(full_catalog, metrics={metric.name: replace(metric, alert=alert)})

    lines = markdown.render(document).splitlines()

    assert "| Event | `other.happened` |" in lines
    assert "| Condition | mean over 5m above 2.5 for 5m |" in lines


def test_empty_catalog_renders_a_page() -> None:
    page = markdown.render(load_text("{catalog: bare, version: 1.0.0, brief: Is it bare?}"))

    assert page.endswith("Is it bare?\n\nVersion 1.0.0, stability: development.\n")


# Printable text without backticks, which delimit code and are not escaped.
plain = st.text(st.characters(min_codepoint=32, max_codepoint=0x17F, exclude_characters="`\x7f"))


@pytest.mark.medium
@given(plain)
@example("1. First")
@example("# No heading")
@example("(target)=")
@example("__0__")
@example("+ no list")
@example("a_b _c_ *d* <br> &amp; [link](x) ~~no~~ {role}x")
@example("===")
@example("\\")
def test_escaped_text_renders_literally(text: str) -> None:
    once = " ".join(text.split())

    tokens = MarkdownIt("commonmark").enable("table").enable("strikethrough").parse(escaped(text))

    kinds = [token.type for token in tokens]
    assert kinds == (["paragraph_open", "inline", "paragraph_close"] if once else [])
    if once:
        children = tokens[1].children or []
        assert "".join(child.content for child in children) == once


def test_escaping_preserves_code_spans() -> None:
    assert escaped("see `a_b|c` and a*b") == "see `a_b|c` and a\\*b"
    assert escaped("see `a_b|c` and a|b", in_table=True) == "see `a_b\\|c` and a\\|b"


@pytest.mark.parametrize(
    ("value", "code"),
    [
        ("a", "`a`"),
        (True, "`true`"),
        (0.5, "`0.5`"),
        ("a|b", "`a\\|b`"),
        ("`", "`` ` ``"),
        ("a``b", "```a``b```"),
    ],
)
def test_values_are_rendered_as_code_spans(value: object, code: str) -> None:
    assert markdown._code_span(value) == code
