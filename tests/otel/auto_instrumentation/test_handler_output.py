# SPDX-License-Identifier: Apache-2.0
"""Hidden fields are masked in a dictionary that has been rendered as text."""

from __future__ import annotations

import json
import logging

import pytest

import heliograph
from heliograph.otel._auto_instrumentation.handler_output import HandlerOutput


def exported_body(message, *, from_structlog=True):
    heliograph.declare_policy({"sensitive_context": ["email"]})
    fields = {"_logger": None} if from_structlog else {}
    return HandlerOutput(logging.makeLogRecord({"msg": message, **fields}), None).redacted_body({})


@pytest.mark.parametrize("secret", ["a, b}", 'it\'s "x"\\', 1234, ["a", {"b": (1, 2)}], ""])
def test_json_stays_valid_and_keeps_its_other_fields(secret):
    def fields(value):
        return {"users": [{"password": value, "city": "Zürich"}], "email": value, "count": 1}

    assert json.loads(exported_body(json.dumps(fields(secret)))) == fields("***")


def test_json_stays_valid_if_a_string_has_an_unterminated_secret():
    body = exported_body(json.dumps({"note": 'password="hunter2', "count": 1}))

    assert json.loads(body) == {"note": "password=***", "count": 1}


@pytest.mark.security
@pytest.mark.parametrize("secret", ["a, b}", 'it\'s "x"\\', 1234, ""])
def test_printed_scalar_is_masked_and_its_neighbors_are_kept(secret):
    body = exported_body("it's " + repr({"email": secret, "count": 1}))

    assert body == "it's {'email': '***', 'count': 1}"


@pytest.mark.parametrize(
    "text", ["password=x", '{"has_password":true,"token":0.5}', "invalid 'token': expired"]
)
def test_text_without_a_hidden_field_is_unchanged(text):
    assert exported_body(text, from_structlog=False) == text


@pytest.mark.parametrize(
    "value", ["<Key a, b>", "['a', {'b': 'c'}]", "Key(a) b=c", "'cut, sho", "O'Brien a=b", "a\nb=c"]
)
def test_rest_of_the_message_is_masked_if_the_end_of_a_value_is_uncertain(value):
    assert exported_body(f"paid n=1 email={value} item=pencil") == "paid n=1 email=***"


def test_json_that_is_too_deep_to_parse_is_masked_as_text():
    assert "hunter2" not in exported_body('{"a": ' * 5000 + '{"email": "hunter2"' + "}" * 5001)


@pytest.mark.parametrize(
    "text",
    [
        "{'user': User(name='ann', password='hunter2'), 'item': 'pencil'}",
        "{'user': User(roles={'a': 1}, password='hunter2'), 'item': 'pencil'}",
        "{'headers': [('authorization', 'hunter2')], 'item': 'pencil'}",
        "{'headers': {b'authorization': b'a, hunter2'}, 'item': 'pencil'}",
        '{"user[password]": "hunter2", "item": "pencil"}',
        '{"argv": ["--password", "hunter2"], "item": "pencil"}',
        '{"links": ["db://a:hunter2@c", {"item": "pencil"}]}',
        r'{"file": "pencil\nBearer hunter2000"}',
        "buyer=<User: O'Brien> email=hunter2 item=pencil",
        "comment=:( email=hunter2 item=pencil",
        "password=a}hunter2 item=pencil",
        "user[password]=hunter2 item=pencil",
        "item=pencil header='Cookie: a=1; b=hunter2'",
        """{'item': 'pencil', 'header': 'Cookie: a={"n":1}; b=hunter2'}""",
        "{'item': 'pencil', 'request': Request(cookies={'id': 'hunter2'})}",
        '{"auth:token": "hunter2", "item": "pencil"}',
        r'{"men\u00fc": "db://a:hunter2@c", "item": "pencil"}',
        '{"pools": {"db://a:hunter2@c": 1}, "item": "pencil"}',
        '{"usage": {"sk-hunter2hunter2hunter2": 1}, "item": "pencil"}',
        r'{"file": "pencil\tBearer hunter2000"}',
        "auth:token=hunter2 item=pencil",
        "email=Ann hunter2 item=pencil",
        "sold card number=hunter2 item=pencil",
        "{'password (old)': 'hunter2', 'item': 'pencil'}",
        "{'authorization': 'hunter2', 'item': 'pencil'}",
        "password=hunter2\nTraceback (most recent call last):\nKeyError: pencil",
        "pool=Pool for db://a:hunter2@c item=pencil",
    ],
)
def test_private_values_are_found_in_objects_and_next_to_punctuation(text):
    masked = exported_body(text)

    assert "hunter2" not in masked
    assert "pencil" in masked
