# SPDX-License-Identifier: Apache-2.0
"""Qualified class names."""

from json import JSONDecodeError

from heliograph._util.class_names import qualified_name


class Outer:
    class Inner:
        pass


def test_builtin_class_has_no_module() -> None:
    assert qualified_name(ValueError) == "ValueError"


def test_other_class_has_its_defining_module() -> None:
    assert qualified_name(JSONDecodeError) == "json.decoder.JSONDecodeError"


def test_nested_class_has_its_outer_class() -> None:
    assert qualified_name(Outer.Inner) == f"{__name__}.Outer.Inner"
