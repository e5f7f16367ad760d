# SPDX-License-Identifier: Apache-2.0
"""Hidden fields are masked in a dictionary that has been rendered as text."""

from __future__ import annotations

import json

import pytest

from heliograph.catalog.redaction import is_secret_field
from heliograph.otel.auto_instrumentation.rendered_fields import mask_fields


@pytest.mark.parametrize("render", [repr, json.dumps])
@pytest.mark.parametrize("secret", ["a, b}", 'it\'s "x"\\', 1234, ["a", {"b": (1, 2)}], ""])
def test_whole_value_is_masked_and_its_neighbors_are_kept(render, secret):
    def message(value):
        return "it's " + render({"users": [{"password": value}], "token": value, "count": 1})

    assert mask_fields(message(secret), is_secret_field) == message("***")


@pytest.mark.parametrize(
    "text", ["password=x", "{'has_password': True, 'token': 0.5}", "invalid 'token': expired"]
)
def test_text_without_a_hidden_field_is_unchanged(text):
    assert mask_fields(text, is_secret_field) == text


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{'token': <Key a, b>, 'n': 1}", "{'token': '***', 'n': 1}"),
        ("{'token': 'cut, sho", "{'token': '***'"),
        ('{"links":["db://a:b@c"]}', '{"links":["db://***@c"]}'),
        ("paid token='a b' link=db://a:b@c n=1", "paid token=*** link=db://***@c n=1"),
    ],
)
def test_objects_truncated_strings_urls_and_assignments_are_redacted(text, expected):
    assert mask_fields(text, is_secret_field, assignments=True) == expected


def test_deeply_nested_fields_are_masked_as_a_whole():
    assert "pencil" not in mask_fields("{'a': " * 50 + "'pencil'" + "}" * 50, is_secret_field)


def is_private(name, value):
    return name == "email" or is_secret_field(name, value)


@pytest.mark.parametrize(
    "text",
    [
        "{'user': User(name='ann', password='hunter2'), 'item': 'pencil'}",
        "{'user': User(roles={'a': 1}, password='hunter2'), 'item': 'pencil'}",
        "{'headers': [('authorization', 'hunter2')], 'item': 'pencil'}",
        "{'headers': {b'authorization': b'a, hunter2'}, 'item': 'pencil'}",
        "{'email': <Address: O'Brien hunter2>, 'item': 'pencil'}",
        '{"user[password]": "hunter2", "item": "pencil"}',
        '{"argv": ["--password", "hunter2"], "item": "pencil"}',
        '{"links": ["db://a:hunter2@c", {"item": "pencil"}]}',
        r'{"file": "pencil\nBearer hunter2000"}',
        "buyer=<User: O'Brien> email=hunter2 item=pencil",
        "comment=:( email=hunter2 item=pencil",
        "password=a}hunter2 item=pencil",
        "user[password]=hunter2 item=pencil",
        "item=pencil header='Cookie: a=1; b=hunter2'",
        "{'request': Request(cookies={'id': 'hunter2'}), 'item': 'pencil'}",
        "{'clients': [Client(credentials={'a': 'hunter2'})], 'item': 'pencil'}",
        """{'header': 'Cookie: a={"n":1}; b=hunter2', 'item': 'pencil'}""",
        '{"auth:token": "hunter2", "item": "pencil"}',
        r'{"men\u00fc": "db://a:hunter2@c", "item": "pencil"}',
        '{"pools": {"db://a:hunter2@c": 1}, "item": "pencil"}',
        '{"usage": {"sk-hunter2hunter2hunter2": 1}, "item": "pencil"}',
        r'{"file": "pencil\tBearer hunter2000"}',
        "auth:token=hunter2 item=pencil",
        "pool=Pool for db://a:hunter2@c item=pencil",
    ],
)
def test_private_values_are_found_in_objects_and_next_to_punctuation(text):
    masked = mask_fields(text, is_private, assignments=not text.startswith("{"))

    assert "hunter2" not in masked
    assert "pencil" in masked
