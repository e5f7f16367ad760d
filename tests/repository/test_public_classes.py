# SPDX-License-Identifier: Apache-2.0
"""Public classes report a public path, and still work with tools that inspect them."""

from __future__ import annotations

import inspect
import pickle
import pickletools
import re
from annotationlib import Format, get_annotations
from collections import abc
from dataclasses import dataclass, fields
from importlib import import_module
from typing import get_origin, get_type_hints

import pytest

import heliograph
from heliograph import erlang, modboss, otel, partisan
from heliograph._util.public_classes import set_module
from heliograph.modboss.fields import FieldOptions
from heliograph.partisan.simulator.scenario import ScenarioError
from tests.docs.api_entries import list_public_modules
from tests.support.processes import REPOSITORY, run_python


@pytest.mark.medium
@pytest.mark.parametrize("module_name", list_public_modules())
def test_exported_classes_report_a_public_module(module_name):
    module = import_module(module_name)
    exports = [getattr(module, name) for name in getattr(module, "__all__", ())]

    for cls in filter(inspect.isclass, exports):
        assert "._" not in cls.__module__, f"decorate {cls.__name__} with `set_module`"
        assert pickle.loads(pickle.dumps(cls)) is cls


@pytest.mark.parametrize(
    "value",
    [
        heliograph.Event("shop.order.placed"),
        heliograph.Span("shop.checkout"),
        heliograph.Ok(1),
        heliograph.HandlerNotFoundError("audit"),
        erlang.Atom("ok"),
        modboss.Tcp("127.0.0.1"),
        modboss.RetryPolicy(),
        modboss.VerifyError("Boiler", {"setpoint": ([1], [2])}),
        partisan.ProtocolConfig(),
    ],
    ids=lambda value: type(value).__name__,
)
def test_pickle_only_names_public_modules(value):
    data = pickle.dumps(value)
    strings = [argument for _, argument, _ in pickletools.genops(data) if type(argument) is str]
    modules = {string for string in strings if string.startswith("heliograph")}

    assert modules
    assert modules <= set(list_public_modules())
    assert type(pickle.loads(data)) is type(value)


@pytest.mark.thorough
def test_class_has_its_public_path_before_its_package_has_exported_it():
    program = "from heliograph.modboss.sample import Boiler; print(Boiler.__base__)"

    assert run_python("-c", program).strip() == "<class 'heliograph.modboss.Schema'>"


@pytest.mark.parametrize(
    "error",
    [
        otel.ConfigurationError([otel.Fault("endpoint", "is invalid", "use http://")]),
        ScenarioError("overlay.active", "must be positive"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_exception_with_custom_arguments_survives_pickling(error):
    restored = pickle.loads(pickle.dumps(error))

    assert vars(restored) == vars(error)
    assert str(restored) == str(error)


@pytest.mark.parametrize("cls", [modboss.Schema, modboss.Client, partisan.FullMesh])
def test_source_of_a_class_is_not_taken_from_its_public_module(cls):
    with pytest.raises(OSError, match="source"):
        inspect.getsource(cls)


def test_annotations_resolve_in_the_defining_module():
    """`heliograph.modboss` has a different `Mapping`."""
    assert get_origin(get_type_hints(modboss.Update)["values"]) is abc.Mapping
    assert get_annotations(modboss.Tcp, format=Format.STRING)["host"] == "str"
    assert get_annotations(FieldOptions, format=Format.STRING)["name"] == "str"


def test_subclass_inherits_resolvable_annotations():
    @dataclass(frozen=True)
    class NamedTcp(modboss.Tcp):
        name: str = "boiler"

    assert get_type_hints(NamedTcp) == get_type_hints(modboss.Tcp) | {"name": str}


@pytest.mark.medium
def test_pydantic_validates_a_public_dataclass():
    pydantic = pytest.importorskip("pydantic")

    transport = pydantic.TypeAdapter(modboss.Serial).validate_python({"port": "/dev/ttyUSB0"})

    assert transport == modboss.Serial("/dev/ttyUSB0")


@pytest.mark.medium
def test_logger_names_do_not_follow_private_modules():
    sources = {file: file.read_text("utf-8") for file in (REPOSITORY / "src").rglob("*.py")}
    private_logger = re.compile(r'getLogger\((__name__|"[\w.]*\._)')

    assert [file for file, source in sources.items() if private_logger.search(source)] == []


def test_inherited_field_stays_bound_to_the_module_of_its_base():
    @set_module("shop")
    @dataclass(frozen=True)
    class NamedTcp(modboss.Tcp):
        name: str = "boiler"

    modules = {field.name: field.type.__forward_module__ for field in fields(NamedTcp)}

    assert modules["name"] == __name__
    assert modules["host"] == "heliograph.modboss._transports"
