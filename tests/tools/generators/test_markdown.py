# SPDX-License-Identifier: Apache-2.0
"""The contents of a catalog's reference page, and its Sphinx build."""

from __future__ import annotations

import json
import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from markdown_it import MarkdownIt

from heliograph._tools.generators import markdown
from heliograph._tools.generators.markdown import escaped
from heliograph.catalog._loading.loader import load_document, load_text
from heliograph.catalog._mapping.exported import attribute_type
from heliograph.catalog._mapping.prometheus_names import alert_name
from heliograph.catalog._model import STANDARD_MEASUREMENTS, STANDARD_METADATA, Document, FieldSpec
from tests.support.alert_catalogs import COUNTER, GAUGE, UPTIME, alert_catalog
from tests.support.processes import REPOSITORY, run_process

CATALOGS = REPOSITORY / "catalogs"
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
    assert 'href="#event-all-everything"' in page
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
        "| [`shop.order.placed`](#event-shop.order.placed) | A customer ordered |",
        "| `count` | int, `{order}` | How many. Attribute: `shop.count` |",
        (
            "| `amount` | float, `EUR`, optional | What it costs. For example, `12`. "
            "Attribute: `shop.amount` |"
        ),
        (
            "| `order_id` | string | Number of the order. "
            "For example, `A-17`. Attribute: `shop.order_id`. High cardinality |"
        ),
        "Exported as a log record with severity info. Stability: development.",
        "Exported as a span named `shop.checkout`, of kind internal. Stability: development.",
        "| Prometheus name | `shop_orders_total` |",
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
        "| `all.older` | [`all.everything`](#event-all.everything) | A better name |",
        "| `all.silent` | [`all.quiet`](#event-all.quiet) |  |",
        "| Include if | `class` is `a`, `b` and `one_of_very_many_words` is `gamma_ray` |",
        "| Exclude if | `class` is `c` |",
        "| [`all.old`](#event-all.old) | Nobody needs it (deprecated) |",
        "| Instrument | histogram |",
        "| Instrument | counter |",
        "| Instrument | last value (gauge) |",
        "| Buckets | 0.1, 1 |",
        "| Buckets | exponential, base 2 |",
        "| Cardinality limit | 10 series |",
        "| Series removed by | [`all.everything`](#event-all.everything) |",
        "| Exported | every value, with its own timestamp |",
        "| Attributes | `server.address`, `error.type` |",
        "| Condition | increase over 5m above 0.5 |",
        "| Condition | increase over 1h30m below 1 |",
        "| Condition | value above 268435456 for 5m |",
        "| Condition | 0.99 quantile over 5m above 2.5 for 8m |",
        "| Condition | mean over 5m above 1 for 8m |",
        "| Condition | 0.5 quantile over 5m above 1 for 8m |",
        "Too much rest.",
    ],
)
def test_page_with_every_feature_contains_the_expected_line(
    full_catalog: Document, line: str
) -> None:
    assert line in markdown.render(full_catalog).splitlines()


@pytest.mark.parametrize(
    "row",
    [
        "`secret` | string, **sensitive** | A secret. Not exported as an attribute",
        "`outcome` | result | How it ended. Attribute: `error.type`",
        "`failure` | exception | What failed. Attributes: `exception.type`, `exception.message`",
        "`secret_failure` | exception, **sensitive** | What failed. Attribute: `exception.type`",
        (
            "`secret_trace` | stacktrace, **sensitive** | Where it failed. "
            "Not exported as an attribute"
        ),
        "`level` | int | A level. One of `-1`, `0`, `1`. Attribute: `all.level`",
        "`flag` | bool | A flag. One of `true`, `false`. Attribute: `all.flag`",
        "`kept` | map | A map. For example, `[1, 2]`. Attribute: `all.kept`. High cardinality",
        "`dead` | string | Of no use. Deprecated. Nobody reads it. Attribute: `all.dead`",
        (
            "`old_text` | string | An old text. Deprecated. Use `text`. Shorter. "
            "Attribute: `all.old_text`"
        ),
    ],
)
def test_row_describes_the_field(full_catalog: Document, row: str) -> None:
    assert f"| {row} |" in markdown.render(full_catalog).splitlines()


def find_section(page: str, label: str) -> str:
    """Return the text between a link target and the next target or top-level section."""
    return re.split(r"(?m)^(?:<a id=|## )", page.split(f"\n({label})=\n")[1])[0]


def find_introduction(page: str, heading: str) -> str:
    """Return the text of a top-level section up to its first entry."""
    return re.split(r"(?m)^(?:<a id=|## )", page.partition(f"\n## {heading}\n")[2])[0]


def find_rows(section: str, key: str) -> list[str]:
    return re.findall(rf"(?m)^\| `{key}` \|.*", section)


def describes(row: str, field: FieldSpec) -> bool:
    """Return whether a table row has every fact about a field."""
    texts = [field.brief, field.note, field.deprecated and field.deprecated.note]
    facts = [f"`{field.key}`", f"`{field.name}`", f"| {field.type}"]
    facts += [escaped(text, in_table=True).rstrip(".") for text in texts if text]
    facts += [f"`{field.unit}`"] if field.unit else []
    facts += [f"`{field.attribute}`"] if attribute_type(field) else []
    for value in field.values or field.examples:
        facts.append(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))
    return (
        all(fact in row or fact.replace("|", "\\|") in row for fact in facts)
        and ("**sensitive**" in row) == field.sensitive
        and ("High cardinality" in row) == field.high_cardinality
    )


@pytest.mark.medium
@pytest.mark.parametrize(
    "path",
    [*sorted(CATALOGS.glob("*.yaml")), *sorted(CATALOGS.glob("beam/*.yaml"))],
    ids=lambda path: path.relative_to(CATALOGS).as_posix(),
)
def test_each_field_is_described_with_its_event_or_span(path: Path) -> None:
    document = load_document(path)
    page = markdown.render(document)

    for event in document.events.values():
        if event.alias_of is not None:
            continue
        section = find_section(page, f"event-{event.name}")
        for use in (*event.measurements, *event.metadata):
            rows = find_rows(section, use.key)
            if event.span is not None:
                rows += find_rows(find_section(page, f"span-{event.span}"), use.key)
            if re.search(f"the standard fields .*`{use.key}`", section):
                rows += find_rows(find_introduction(page, "Spans"), use.key)
            if re.search(f"before the failure: .*`{use.key}`", section):
                assert not use.required
                rows += find_rows(find_section(page, f"event-{event.span}.stop"), use.key)
            else:
                rows = [row for row in rows if (", optional |" not in row) == use.required]
            assert any(describes(row, use.field) for row in rows), (event.name, use.key)


def test_event_has_one_table_with_its_measurements_and_metadata(shop_catalog: Document) -> None:
    section = find_section(markdown.render(shop_catalog), "event-shop.order.placed")

    assert re.findall(r"(?m)^\| (.+?) \|", section) == [
        "Key",
        "---",
        "**Measurements**",
        "`count`",
        "`amount`",
        "**Metadata**",
        "`order_id`",
    ]


def test_standard_fields_of_spans_are_described_once(full_catalog: Document) -> None:
    page = markdown.render(full_catalog)

    for key in (*STANDARD_MEASUREMENTS, *STANDARD_METADATA):
        assert len(find_rows(page, key)) == 1, key


def test_overview_links_to_every_span_event_and_metric(any_catalog: Document) -> None:
    page = markdown.render(any_catalog)

    links = re.findall(r"(?m)^\| \[`.+?`\]\(#(.+?)\) \| \S", find_introduction(page, "Overview"))

    assert re.findall(r"(?m)^## (.+)", page)[0] == "Overview"
    assert links == re.findall(r"(?m)^\(((?:span|event|metric)-.+)\)=\n\n### ", page)


def test_pipes_and_newlines_stay_in_their_table_cells() -> None:
    brief = '"a | b `c | d`"'
    note = r'"First\n\nsecond"'  # unlike a brief, a note may have several lines
    document = load_text(f"""
        catalog: shop
        version: 1.0.0
        brief: A shop
        fields:
          till: {{type: string, brief: {brief}, note: {note}}}
        events:
          shop.sold: {{brief: {brief}, metadata: [till]}}
        spans:
          shop.pay: {{brief: {brief}, metadata: [till]}}
        metrics:
          shop.sales: {{brief: {brief}, instrument: counter, event: shop.sold}}
        """)

    html = MarkdownIt("commonmark").enable("table").render(markdown.render(document))

    assert html.count("<td>a | b <code>c | d</code>") == 5  # three in the overview, and two fields
    assert html.count("First second. Attribute: <code>shop.till</code></td>") == 2


def test_fields_that_share_a_key_or_a_name_have_separate_rows() -> None:
    page = markdown.render(
        load_text("""
        catalog: shop
        version: 1.0.0
        brief: A shop
        fields:
          order: {key: id, type: string, brief: Order number}
          shelf: {key: id, type: int, brief: Shelf number}
        events:
          shop.sold: {brief: Sold, metadata: [order]}
          shop.stocked: {brief: Stocked, metadata: [shelf]}
        spans:
          shop.find: {brief: Find}
          shop.pay: {brief: Pay, exceptions: class}
        """)
    )

    def find_row(event: str, key: str) -> str:
        (row,) = find_rows(find_section(page, f"event-shop.{event}"), key)
        return row

    assert find_row("sold", "id").startswith("| `id` | string | Order number. Declared as `order`")
    assert find_row("stocked", "id").startswith("| `id` | int | Shelf number. Declared as `shelf`")
    assert "sensitive" in find_row("pay.exception", "reason")
    assert find_rows(find_section(page, "event-shop.find.exception"), "reason") == []
    assert "sensitive" not in find_introduction(page, "Spans")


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
    assert "| Condition | mean over 5m above 2.5 for 8m |" in lines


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
