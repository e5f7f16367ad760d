# SPDX-License-Identifier: Apache-2.0
"""JSON is masked in place, and hides the same values whether it is whole or truncated."""

import json
import random

import pytest

from heliograph._secret_patterns.scanner import SecretScanner
from heliograph._secret_patterns.truncation import SCAN_MARGIN, redact_and_truncate

SCANNER = SecretScanner(frozenset({"email"}))
SECRET = "QZ4471"  # no other generated text has its first letter
KEYS = ["a", "b c", "é", 'say "hi"', "token_count", "token", "email", "X-Api-Key"]
HARMLESS = [0, -1.5, 1e300, True, None, "", "a b", "\\", '"', "[", "}", ":", "é\n", "--host"]


def generate(rng, depth=3):
    """Return a JSON value, in which `SECRET` only occurs where it must be masked."""
    items = [generate(rng, depth - 1) for _ in range(rng.randrange(3) if depth else 0)]
    private = rng.choice([SECRET, [items, SECRET], {"a": [SECRET], "b": SECRET}])
    return rng.choice(
        [
            rng.choice(HARMLESS),
            items,
            {rng.choice(KEYS): item for item in items},
            {"a": items, rng.choice(KEYS[-3:]): private},
            [rng.choice(KEYS[-3:]), private],
            ["run", "--password", SECRET, "--token", "--host"],
            f'line\n"pwd": "{SECRET}"',
            json.dumps({"a": items, "pwd": private}),
        ]
    )


def generate_documents(count):
    rng = random.Random(0)
    for _ in range(count):
        value = [generate(rng), generate(rng), 0]
        layout = rng.choice([{}, {"indent": 1}, {"separators": (",", ":")}])
        yield value, json.dumps(value, ensure_ascii=rng.random() < 0.5, **layout)


@pytest.mark.security
def test_document_is_redacted_like_its_parsed_value():
    for value, text in generate_documents(200):
        redacted = SCANNER.text(text)

        assert SECRET not in redacted, text
        assert json.loads(redacted) == SCANNER.value(value), text
        assert SCANNER.text(redacted) == redacted


@pytest.mark.security
def test_truncated_document_hides_what_the_whole_one_would():
    for _, text in generate_documents(15):
        for length in range(len(text)):
            for mark in "", "… (9000 characters)":
                assert SECRET[0] not in SCANNER.text(text[:length] + mark), text[:length] + mark


@pytest.mark.medium
def test_long_document_is_redacted_like_a_short_one():
    values = [value for value, _ in generate_documents(1000)]

    assert json.loads(SCANNER.text(json.dumps(values))) == SCANNER.value(values)


def test_numbers_and_layout_keep_their_text():
    text = '{"a":1.234567890123456789,\n "b" : 19.90, "c": 1e400, "d": "\\u00e9", "pwd": %s}'

    assert SCANNER.text(text % '"x"') == text % '"***"'


@pytest.mark.security
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"pwd": "x", "pwd": "y"}', '{"pwd": "***", "pwd": "***"}'),
        ('{"pw\\u0064": "x"}', '{"pw\\u0064": "***"}'),
        ('["redis:\\/\\/a:x@h"]', '["redis://***@h"]'),
        ('["token", "a", "b"]', '["token", "a", "b"]'),
        # These only resemble JSON.
        ('["a"] pwd=x', '["a"] pwd=***'),
        ('["\\x00 pwd=x"]', '["\\x00 pwd=***"]'),
        ('["\\u005c pwd=x"]', '["\\u005c pwd=***"]'),
        ('["\0 pwd=x"]', '["\0 pwd=***"]'),
    ],
)
def test_unusual_document_is_redacted(text, expected):
    assert SCANNER.text(text) == expected


@pytest.mark.security
@pytest.mark.parametrize(
    "secret",
    [
        f"redis://ann:{SECRET}@cache",
        f"redis://ann:a/{SECRET}@cache",
        f"sk-{SECRET}{'a' * 20}",
        f"Bearer {SECRET}aa",
        f"/reset/{SECRET}{'a' * 20}",
        f"eyJhbGciOiJub25lIn0.{SECRET}.c2ln",
        f"('pwd', '{SECRET}')",
    ],
)
def test_masks_do_not_move_an_incomplete_secret_into_view(secret):
    max_length = 100
    for length in range(len(secret)):
        start = f"pwd={'a' * (max_length + SCAN_MARGIN - length - 5)} "

        shown = redact_and_truncate(f"{start}{secret} end", max_length, SCANNER.text)

        assert shown.startswith("pwd=***")
        assert SECRET[0] not in shown


@pytest.mark.security
@pytest.mark.parametrize(
    "template", ["redis://ann:{}@cache", "eyJhbGciOiJub25lIn0.{}.c2ln", "('pwd', '{}')"]
)
def test_secret_that_is_longer_than_the_margin_is_masked(template):
    text = template.format(SECRET * SCAN_MARGIN)

    assert SECRET not in redact_and_truncate(text, 100, SCANNER.text)
