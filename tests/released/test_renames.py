# SPDX-License-Identifier: Apache-2.0
"""Every former name works like its replacement, and only the compatibility page shows it."""

from __future__ import annotations

import dataclasses
import inspect
import pkgutil
import re
import sys
from collections import Counter
from types import SimpleNamespace

import click
import pytest

from heliograph._util.aliases import REQUIRED, VARIABLE_ALIASES
from heliograph._util.files.problems import FileProblems
from heliograph._util.files.shapes import check_values
from heliograph.apps.beam.config import EXPORT
from heliograph.apps.gateway import GATEWAY
from heliograph.cli.root import root
from heliograph.modboss import RetryPolicy
from heliograph.otel.settings.variable_parsing import Environment
from heliograph.partisan import CausalConfig
from heliograph.store import DiskBuffer
from tests.released.renames import (
    ALL_RENAMES,
    ATTRIBUTES,
    CLASSES,
    KEYS,
    OPTIONS,
    PARAMETERS,
    VARIABLES,
    Rename,
)
from tests.support.processes import REPOSITORY, run_process

RECORDS = {record.name: record for record in (*GATEWAY.records(), *EXPORT.records())}


def resolve(owner: str):
    return pkgutil.resolve_name(f"heliograph.{owner}")


def list_other_required_parameters(rename: Rename) -> list[str]:
    return [
        name
        for name, parameter in inspect.signature(resolve(rename.owner)).parameters.items()
        if name != rename.current
        and (parameter.default is parameter.empty or parameter.default is REQUIRED)
    ]


class BodyReached(BaseException):
    """Stops a call just before the function's body runs, and carries its arguments."""


def capture_arguments(rename: Rename, **arguments: object) -> dict[str, object]:
    """Call a function or class, and return what its body would receive, without running it."""
    target = resolve(rename.owner)
    code = inspect.unwrap(target.__init__ if inspect.isclass(target) else target).__code__
    required = dict.fromkeys(list_other_required_parameters(rename))
    instance = [required.pop("self")] if "self" in required else []

    def stop_at_body(frame, event, _argument):
        if event == "call" and frame.f_code is code:
            raise BodyReached(dict(frame.f_locals))

    sys.setprofile(stop_at_body)
    try:
        target(*instance, **required, **arguments)
    except BodyReached as reached:
        return reached.args[0]
    finally:
        sys.setprofile(None)
    raise AssertionError(f"{rename.owner} returned without running its body")


def assert_names_both(message: str, rename: Rename) -> None:
    assert {rename.former, rename.current} <= set(re.findall(r"[\w-]+", message))


@pytest.mark.parametrize("rename", CLASSES, ids=str)
def test_former_class_name_is_the_same_class(rename: Rename):
    module = resolve(rename.owner)

    assert getattr(module, rename.former) is getattr(module, rename.current)
    assert {rename.former, rename.current} <= set(module.__all__)


@pytest.mark.parametrize("rename", PARAMETERS, ids=str)
def test_former_keyword_sets_the_parameter(rename: Rename):
    former, current, value = rename.former, rename.current, object()

    assert capture_arguments(rename, **{former: value})[current] is value
    assert capture_arguments(rename, **{former: value, current: value})[current] is value
    with pytest.raises(TypeError) as raised:
        capture_arguments(rename, **{former: value, current: object()})
    assert_names_both(str(raised.value), rename)


@pytest.mark.parametrize("rename", ATTRIBUTES, ids=str)
def test_former_attribute_reads_the_current_one(rename: Rename):
    descriptor = getattr(resolve(rename.owner), rename.former)
    instance = SimpleNamespace(**{rename.current: "the value"})

    assert descriptor.__get__(instance) == "the value"


@pytest.mark.parametrize("rename", VARIABLES, ids=str)
def test_former_variable_sets_the_current_one(rename: Rename):
    agreeing = Environment({rename.former: "true", rename.current: "true"})
    conflicting = Environment({rename.former: "true", rename.current: "false"})

    assert Environment({rename.former: "true"}).text(rename.current) == "true"
    assert agreeing.text(rename.current) == "true"
    assert agreeing.faults == []
    assert conflicting.text(rename.current) == "false"
    assert_names_both(str(conflicting.faults[0]), rename)


@pytest.mark.parametrize("rename", KEYS, ids=str)
def test_former_key_sets_the_current_one(rename: Rename):
    value, other_value = KEYS[rename]

    def read(values):
        problems = FileProblems()
        entry = check_values(values, RECORDS[rename.owner], problems)
        return entry.get(rename.current), {problem.message for problem in problems}

    expected_value, unrelated_problems = read({rename.current: value})
    assert expected_value == value
    assert read({rename.former: value}) == (value, unrelated_problems)
    assert read({rename.former: value, rename.current: value}) == (value, unrelated_problems)
    _, problems = read({rename.former: value, rename.current: other_value})
    [conflict] = problems - unrelated_problems
    assert_names_both(conflict, rename)


@pytest.mark.parametrize("rename", OPTIONS, ids=str)
def test_former_option_sets_the_current_one(rename: Rename, tmp_path):
    command = root
    for name in rename.owner.split():
        command = command.get_command(click.Context(command), name)
    value = str(tmp_path if rename.current == "--directory" else tmp_path / "file")
    required = {"beam": ["shop@127.0.0.1"], "cluster": ["--name", "a@127.0.0.1"]}
    arguments = required.get(rename.owner.split()[0], [])

    def parse(*options: str):
        parsed = command.make_context(rename.owner, [*arguments, *options]).params
        return str(parsed[rename.current.removeprefix("--").replace("-", "_")])

    assert parse(rename.former, value) == value
    assert parse(rename.former, value, rename.current, value) == value
    with pytest.raises(click.UsageError) as raised:
        parse(rename.former, value, rename.current, "other")
    assert_names_both(raised.value.message, rename)
    assert rename.former not in command.get_help(click.Context(command))


def test_former_keyword_conflicts_with_a_positional_argument():
    with pytest.raises(TypeError, match="folder"):
        DiskBuffer("first", folder="second")


def test_renamed_required_parameter_is_still_required():
    with pytest.raises(TypeError, match="directory"):
        DiskBuffer()


def test_replace_accepts_a_former_field_name():
    policy = dataclasses.replace(RetryPolicy(attempts=5), first_pause=0.25)

    assert policy == RetryPolicy(attempts=5, initial_delay=0.25)
    assert policy.first_pause == 0.25


def test_in_seconds_converts_a_duration_under_its_former_name():
    assert CausalConfig.in_seconds(patience=2).max_wait == 2_000_000_000


@pytest.mark.medium
def test_table_has_every_alias_in_the_source():
    source = "".join(
        path.read_text("utf-8")
        for path in (REPOSITORY / "src").rglob("*.py")
        if path.name != "aliases.py"
    )
    declared = set(re.findall(r'(\w+)(?:: [^=\n]+)? = alias\(\s*"(\w+)"', source))
    listed = {(rename.former, rename.current) for rename in (*PARAMETERS, *ATTRIBUTES)}
    key_aliases = {
        Rename(record.name, key.alias, key.name)
        for record in RECORDS.values()
        for key in record.keys
        if key.alias is not None
    }

    assert listed == declared
    assert key_aliases == KEYS.keys()
    assert set(re.findall(r'alias="(--[\w-]+)"', source)) == {option.former for option in OPTIONS}
    assert {rename.current: rename.former for rename in VARIABLES} == VARIABLE_ALIASES


def test_compatibility_page_lists_every_rename():
    page = (REPOSITORY / "docs/reference/compatibility.md").read_text("utf-8")
    documented = set(re.findall(r"(?m)^\| `([\w-]+)` \| `([\w-]+)` \|", page))

    assert documented == {(rename.former, rename.current) for rename in ALL_RENAMES}


def write_program_with_former_names() -> str:
    """Return a program that uses every former Python name, for a type checker."""
    lines = ["from typing import Any"]
    for rename in {*CLASSES, *PARAMETERS, *ATTRIBUTES}:
        owner = resolve(rename.owner)
        module, _, _ = f"heliograph.{rename.owner}".rpartition(
            f".{getattr(owner, '__qualname__', '')}"
        )
        lines.append(f"import {owner.__name__ if inspect.ismodule(owner) else module}")
    lines.append("def use(value: Any) -> None:")
    lines += [f"    print(heliograph.{rename.owner}.{rename.former})" for rename in CLASSES]
    for rename in PARAMETERS:
        names = [*list_other_required_parameters(rename), rename.former]
        arguments = ", ".join("value" if name == "self" else f"{name}=value" for name in names)
        lines.append(f"    heliograph.{rename.owner}({arguments})")
    for number, rename in enumerate(ATTRIBUTES):
        annotation = f"heliograph.{rename.owner}"
        if type_parameters := getattr(resolve(rename.owner), "__parameters__", ()):
            annotation += f"[{', '.join('Any' for _ in type_parameters)}]"
        lines += [
            f"def read_{number}(instance: {annotation}) -> None:",
            f"    [instance.{rename.current}].append(instance.{rename.former})",
        ]
    return "\n".join(lines) + "\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    "checker",
    [
        ["mypy", "--config-file=", "--strict", f"--cache-dir={REPOSITORY}/.mypy_cache/typing"],
        ["pyright", "--pythonpath", sys.executable],
    ],
    ids=["mypy", "pyright"],
)
def test_former_names_pass_a_type_checker(checker: list[str], tmp_path):
    (tmp_path / "program.py").write_text(write_program_with_former_names())

    result = run_process(
        sys.executable,
        "-m",
        *checker,
        "program.py",
        cwd=tmp_path,
        PYRIGHT_PYTHON_IGNORE_WARNINGS="1",
    )

    assert result.returncode == 0, result.stdout + result.stderr
