# SPDX-License-Identifier: Apache-2.0
"""The search for secrets takes linear time, and at most ten times the text's size in memory."""

import sys
import time
import tracemalloc
from pathlib import Path
from typing import NamedTuple

import pytest

from heliograph._secret_patterns import json_text
from heliograph._secret_patterns.scanner import SecretScanner
from heliograph._secret_patterns.truncation import redacted_sdk_urls
from heliograph._secret_patterns.urls import redact_url
from heliograph.catalog._redaction.bound_rules import current_redactor
from heliograph.catalog._redaction.display_redactor import DisplayRedactor
from heliograph.catalog._redaction.formatted_lines import mask_rendered_line

SCANNER = SecretScanner(frozenset({"email"}))


def with_known_route(text):
    redactor = DisplayRedactor()
    redactor.attributes({"http.route": "/invoices/{token}"})
    return redactor.text(text)


class Text(NamedTuple):
    """A text in which one unit repeats. Each `#` becomes a different number."""

    start: str
    unit: str
    end: str = ""
    redact: object = SCANNER.text

    def generate(self, length):
        count = length // len(self.unit.replace("#", "123456"))
        units = (self.unit.replace("#", str(100_000 + number)) for number in range(count))
        return self.start + "".join(units) + self.end


# Each pattern has one text with a long match, or one with many short matches, or both.
TEXTS = {
    "double-quoted value": Text('token="', "a\\\\b", '"'),
    "single-quoted value": Text("token='", "a\\\\b"),
    "escaped value": Text('token=\\"', "a\\\\b"),
    "triple-quoted value": Text('token="""', "a\n"),
    "unquoted value": Text("token=", "a,b"),
    "bracketed value": Text("token=[", "'a', "),
    "header": Text("Cookie: ", "a=b; "),
    "secret names": Text("", "pwd=# "),
    "harmless names": Text("", "a#: "),
    "pairs": Text("", "('a#', 'b') ", "('pwd', 'x')"),
    "options": Text("", "--a# ", "--pwd x"),
    "causes": Text("", "token: no a "),
    "sensitive keys": Text("", "email=# "),
    "sensitive container": Text("email=[", "a, "),
    "printed fields": Text("", "pwd=# ", redact=mask_rendered_line),
    "bearer credentials": Text("", "Bearer ab# "),
    "JSON Web Tokens": Text("", "eyJab#.a.b "),
    "prefixed keys": Text("", "sk-abcdefghijklmn# "),
    "private key": Text("-----BEGIN PRIVATE KEY-----", "a-"),
    "colors": Text("", "\x1b[1mab"),
    "logins": Text("", "://a#@ "),
    "logins with a slash": Text("", "://a:b/c@"),
    "parameters": Text("", "&sig=#"),
    "harmless parameters": Text("", "&a#=1"),
    "one-time link": Text("/reset/", "a1%2B"),
    "segments of a one-time link": Text("/reset/" + "a1" * 10, "/ab"),
    "bot tokens": Text("", "/bot#:abcdefghijklmnopqrst"),
    "known route": Text("/invoices", "/ab", redact=with_known_route),
    "encoded part": Text("pwd%3D", "a%20b"),
    "encoded names": Text("", "a%5F#=1 ", "api%5Fkey=x"),
    "encoded parts": Text("", "/a%20#"),
    "INSERT without a secret": Text(
        "INSERT INTO a (b, c) VALUES ", "(#,1.5),", "", SCANNER.statement
    ),
    "INSERT with a secret": Text("INSERT INTO a (pwd) VALUES ", "('#'),", "", SCANNER.statement),
    "INSERT with many columns": Text("INSERT INTO a (", "a#,", "pwd) VALUES ('x')"),
    "SQL literal": Text("UPDATE a SET pwd = 'x', b = '", "a b", "'", SCANNER.statement),
    "SQL literal with quotes": Text("UPDATE a SET pwd = ", "'a'", "", SCANNER.statement),
    "SQL comment": Text("SELECT 1 /* pwd=x ", "a*", "", SCANNER.statement),
    "SQL in an error": Text("pwd=x\n[SQL: ", "a b\n"),
    "SQL parameters": Text("", "[parameters: #\n"),
    "logged parameters": Text("", "[no key] (#\n"),
    "database errors": Text("", "Failing row contains #\n"),
    "frames": Text("pwd=x\n", '  File "a"\n'),
    "source lines": Text('pwd=x\n  File "a"', "\n    b"),
    "rejected inputs": Text("", "\npwd\n [type=a, input_value=#, input_type=int]"),
    "t-strings": Text("", "interpolations=(Interpolation(#\n"),
    "JSON numbers": Text('{"pwd": 1, "a": [', "1,", "1]}"),
    "JSON containers": Text('{"pwd": [', "[],", "1]}"),
    "JSON nesting": Text("", '["pwd",'),
    "JSON keys": Text("{", '"pwd":#,', '"a":1}'),
    "JSON strings": Text("[", '"a #",', "1]"),
    "JSON string": Text('["pwd=x', "\\n\\u00e9 ", '"]'),
    "declared URL": Text("://a:b@c?pwd=", "a'b", redact=SCANNER.declared_text),
    "declared assignments": Text("", "pwd=# ", redact=SCANNER.declared_text),
    "URL with a wildcard route": Text("", "/ab", "", lambda url: redact_url(url, "/{token}/*")),
}


def measure_memory(text, length):
    """Return the search's peak memory, as a multiple of the text's size."""
    text.redact(text.generate(1000))  # compiles the patterns
    generated = text.generate(length)
    tracemalloc.start()
    try:
        text.redact(generated)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    return peak / sys.getsizeof(generated)


def read_peak_bytes():
    status = Path("/proc/self/status").read_text("ascii")
    return 1024 * int(status.partition("VmHWM:")[2].split()[0])


def measure_process(text, length):
    """Return the search's CPU time, and its growth of the peak memory over the text's size."""
    generated = text.generate(length)
    Path("/proc/self/clear_refs").write_text("5", "ascii")  # resets the peak
    peak_before = read_peak_bytes()
    started = time.thread_time()
    text.redact(generated)
    cpu_seconds = time.thread_time() - started
    return cpu_seconds, (read_peak_bytes() - peak_before) / sys.getsizeof(generated)


@pytest.mark.security
@pytest.mark.parametrize("name", ["INSERT without a secret", "double-quoted value", "SQL literal"])
def test_long_match_takes_little_memory(name):
    assert measure_memory(TEXTS[name], 100_000) < 10


def test_long_string_of_a_document_is_not_retained():
    prompt = Text('["', "a -- b ", '"]')
    SCANNER.text(prompt.generate(1000))  # compiles the patterns
    document = prompt.generate(100_000)

    tracemalloc.start()
    try:
        SCANNER.text(document)
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()

    splits = snapshot.filter_traces([tracemalloc.Filter(True, json_text.__file__)])
    assert sum(trace.size for trace in splits.traces) < len(document) / 10


@pytest.mark.slow
@pytest.mark.parametrize("name", TEXTS)
def test_search_takes_at_most_ten_times_the_texts_size(name):
    assert measure_memory(TEXTS[name], 1_000_000) < 10


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc, since tracing 10 MB is too slow")
@pytest.mark.parametrize("name", TEXTS)
def test_search_grows_linearly_up_to_ten_megabytes(name):
    short_seconds, _ = measure_process(TEXTS[name], 1_000_000)
    long_seconds, memory = measure_process(TEXTS[name], 10_000_000)

    assert memory < 10
    assert long_seconds < 40 * short_seconds + 1  # quadratic growth would be a factor of 100


def test_token_that_the_sdk_has_truncated_is_masked():
    text = "sent eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJpZGEi"

    assert redacted_sdk_urls({"note": text}, max_length=len(text)) == {"note": "sent ***"}


@pytest.mark.usefixtures("disable_gc")
def test_cyclic_body_is_masked_as_a_whole():
    body = ["x"]
    body.append(body)

    assert current_redactor().body(body, max_length=10) == "***"


def test_unreadable_message_is_masked_as_a_whole():
    class Unreadable(dict):
        def items(self):
            raise RuntimeError

    assert current_redactor().message(Unreadable(password="rye")) == "***"


def test_declared_string_only_loses_url_secrets_if_the_search_is_disabled():
    scanner = SecretScanner(frozenset(), finds_secrets=False)

    redacted = scanner.declared_text("token=blue at https://ida:rye@mill.example/")

    assert redacted == "token=blue at https://***@mill.example/"
