# SPDX-License-Identifier: Apache-2.0
"""Other libraries' strings have a length limit, which applies before the search for secrets."""

import pytest

from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.export_redactor import DEFAULT_MAX_LENGTH, observations
from tests.support.exporting import run_script

LENGTH = 300_000
MARK = f"… ({LENGTH} characters)"
SCRIPT = f"""
import logging, sys
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor
from heliograph import otel
from opentelemetry.logs import get_logger_provider

limits = otel.AttributeLimits(text=int(sys.argv[2]), stacktrace=0) if sys.argv[2:] else None
otel.configure(auto_instrument=True, exit_timeout=120, attribute_limits=limits)
if sys.argv[1] == "processor":
    trace.get_tracer_provider().add_span_processor(SpanProcessor())
text = "pwd=quince4471 ".ljust({LENGTH}, "a")
for _ in range(2):
    trace.get_tracer("llm").start_span("chat", attributes={{"prompt": text}}).end()
get_logger_provider().get_logger("llm").emit(body=text, event_name="answer")
"""


def assert_limited(value, limit):
    assert value.startswith("pwd=*** aaa")
    if limit > LENGTH:
        assert value == "pwd=*** ".ljust(LENGTH - len("quince4471") + len("***"), "a")
    else:
        assert value.endswith(MARK)
        assert limit - 10 < len(value) <= limit


@pytest.mark.parametrize(
    ("arguments", "variable", "limit"),
    [
        (["plain"], "", DEFAULT_MAX_LENGTH),
        pytest.param(["processor"], "", DEFAULT_MAX_LENGTH, marks=pytest.mark.thorough),
        pytest.param(["plain"], "1000", 1000, marks=pytest.mark.thorough),
        pytest.param(["processor"], "1000", 1000, marks=pytest.mark.thorough),
        pytest.param(["plain"], "500000", 500_000, marks=pytest.mark.thorough),
        pytest.param(["processor"], "500000", 500_000, marks=pytest.mark.thorough),
        pytest.param(["plain", "1000"], "", 1000, marks=pytest.mark.thorough),
        pytest.param(["plain", "500000"], "", 500_000, marks=pytest.mark.thorough),
    ],
)
def test_attributes_and_bodies_are_truncated_marked_and_reported_once(
    collector, arguments, variable, limit
):
    completed = run_script(
        SCRIPT, *arguments, export_to=collector, OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT=variable
    )

    assert len(collector.spans) == 2
    for span in collector.spans:
        assert_limited(span.attributes["prompt"], limit)
    assert_limited(collector.log("answer").body, limit)
    assert completed.stderr.count("OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT") == (limit < LENGTH)


@pytest.mark.thorough
@pytest.mark.parametrize(("variable", "limit"), [("", 16_384), ("1000", 16_384), ("20000", 20_000)])
def test_variable_only_raises_the_limit_of_a_logging_message(collector, variable, limit):
    script = f"""
import logging
from heliograph import otel
otel.configure(auto_instrument=True, exit_timeout=120)
logging.getLogger("llm").addHandler(logging.NullHandler())
logging.getLogger("llm").warning("pwd=quince4471 ".ljust({LENGTH}, "a"))
"""
    run_script(script, export_to=collector, OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT=variable)

    [body] = [log.body for log in collector.logs if log.body.startswith("pwd=")]
    assert_limited(body, limit)


def test_strings_and_bytes_in_containers_are_truncated(caplog):
    text = "pwd=quince4471 ".ljust(LENGTH, "a")
    value = {"parts": [text, text.encode(), "short", 7]}

    redacted_text, redacted_bytes, *rest = current_redactor().attribute("a", value, 1000)["parts"]
    observations.report()

    assert_limited(redacted_text, 1000)
    assert_limited(redacted_bytes.decode(), 1000)
    assert rest == ["short", 7]
    assert caplog.text.count("truncated to 1,000 characters") == 1


def test_low_limit_leaves_no_room_for_a_mark():
    assert current_redactor().attribute("a", "b" * 100, 10) == "b" * 10
