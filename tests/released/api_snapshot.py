# SPDX-License-Identifier: Apache-2.0
"""Describe heliograph's documented interface, and find breaking changes since a release.

The description covers the documented names with their arguments, members and base classes, the
commands and their options, the catalogs' events and metrics, and the extras and entry points. The
comparison reads only the running package, so deleting a page of the manual can't hide a break.

`releases.py` runs this module with a release's heliograph, so it must not import test utilities.
"""

from __future__ import annotations

import enum
import importlib
import inspect
import json
import pkgutil
import sys
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import chdir, redirect_stdout, suppress
from importlib import metadata
from inspect import Parameter, Signature
from io import StringIO
from pathlib import Path
from typing import Any

import click

from heliograph.catalog import load
from heliograph._cli import main
from heliograph._cli.root import root
from tests.released.documented_names import (
    Entry,
    find_documented_members,
    find_entries,
    list_members,
    read_unlisted,
)

CATALOGS = ("heliograph", "modboss", "partisan", "gateway", "hw")

# These run in `examples/`. Long-running commands and those that need a device have separate tests.
JSON_COMMANDS = (
    "catalog list shop/shop.yaml",
    "catalog show shop.checkout.stop shop/shop.yaml",
    "catalog show shop.checkout shop/shop.yaml",
    "catalog check shop/shop.yaml",
    "catalog diff ../catalogs/gateway.yaml ../catalogs/modboss.yaml",
    "catalog scan own_library/squeeze.py --catalog own_library/squeeze.yaml",
    "catalog python own_library/squeeze.yaml",
    "catalog markdown own_library/squeeze.yaml",
    "cluster simulate cluster/simulations/graph.toml --set nodes=60",
    "completion bash",
    "doctor",
    "gateway --print-default",
    "gateway device_to_prometheus/gateway.yaml --check",
    "modbus diff ../written/dump-by-schema.json ../written/dump-by-range.json",
)

PROTOCOL_METHODS = (
    "__aenter__",
    "__aiter__",
    "__await__",
    "__call__",
    "__enter__",
    "__getitem__",
    "__iter__",
    "__len__",
)

VARIADIC_KINDS = {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}
POSITIONAL_KINDS = {Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD}

Description = dict[str, Any]
"""A JSON object that describes the interface or a part of it."""


# --- Describing the interface ---


def describe_interface(source_tree: Path) -> Description:
    """Describe the documented interface of the installed heliograph.

    Args:
        source_tree: The source from which it was installed, with its manual.
    """
    entries = find_entries(source_tree)
    unlisted = read_unlisted(source_tree)
    values = {
        f"{entry.module}:{entry.name}": resolve(entry.module, entry.name) for entry in entries
    }
    modules: Description = {}
    for entry in entries:
        modules.setdefault(entry.module, {})[entry.name] = describe_entry(entry, values, unlisted)
    return {
        "modules": modules,
        "commands": dict(describe_commands(root, "heliograph")),
        "catalogs": {name: describe_catalog(name) for name in CATALOGS},
        "package": describe_package(),
    }


def resolve(module_name: str, name: str) -> Any:
    """Return what `from module_name import name` imports."""
    module = importlib.import_module(module_name)
    if hasattr(module, name) or not hasattr(module, "__path__"):
        return getattr(module, name)
    return importlib.import_module(f"{module_name}.{name}")


def describe_entry(
    entry: Entry, values: Mapping[str, object], unlisted: Mapping[str, set[str]]
) -> Description | str | None:
    """Return a class's signature, bases and members, a function's signature, or else None.

    Args:
        entry: The name to describe.
        values: All documented objects, by `module:name`.
        unlisted: The parameters and attributes to omit, by function or class.
    """
    value = resolve(entry.module, entry.name)
    omitted = unlisted.get(entry.name, set())
    call = format_signature(value, omitted) if entry.shows_signature else None
    if not inspect.isclass(value):
        return call
    members = {
        member: format_member_signature(value, member, unlisted.get(f"{entry.name}.{member}", ()))
        for member in sorted(find_documented_members(entry, value) - omitted)
    }
    members |= {
        method: None
        for method in PROTOCOL_METHODS
        if inspect.isfunction(inspect.getattr_static(value, method, None))
    }
    return {"call": call, "bases": find_bases(value, values), "members": members}


def find_bases(owner: type, values: Mapping[str, object]) -> list[str]:
    """Return the base classes that are either built in or among `values`, as `module:name`."""
    names = []
    for base in owner.__mro__[1:-1]:
        if base.__module__ == "builtins":
            names.append(f"builtins:{base.__name__}")
        names += [name for name, value in values.items() if value is base]
    return names


def format_member_signature(owner: type, name: str, omitted: Container[str] = ()) -> str | None:
    """Return the signature of a method, or None if the member is not a method."""
    member = inspect.getattr_static(owner, name, None)
    if isinstance(member, classmethod | staticmethod):
        member = member.__func__
    return format_signature(member, omitted) if inspect.isroutine(member) else None


def format_signature(function: Any, omitted: Container[str] = ()) -> str | None:
    """Return a callable's public parameters in `lambda` syntax, with `...` for every default."""
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return None
    parameters = []
    for name, parameter in signature.parameters.items():
        is_optional = parameter.default is not Parameter.empty
        if name in omitted or (is_optional and name.startswith("_")):
            continue
        default = ... if is_optional else Parameter.empty
        parameters.append(Parameter(name, parameter.kind, default=default))
    return str(Signature(parameters))[1:-1].replace("Ellipsis", "...")


def describe_commands(command: click.Command, path: str) -> Iterator[tuple[str, Description]]:
    """Yield the full name and the options of a command and of all its subcommands."""
    options = {
        " ".join(sorted([*parameter.opts, *parameter.secondary_opts])): describe_option(parameter)
        for parameter in command.params
        if not getattr(parameter, "hidden", False)
    }
    yield path, options
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            assert subcommand is not None
            if not subcommand.hidden:
                yield from describe_commands(subcommand, f"{path} {name}")


def describe_option(parameter: click.Parameter) -> Description:
    """Return whether an option or argument is required, and its choices if it has any."""
    choices = None
    if isinstance(parameter.type, click.Choice):
        choices = [str(choice) for choice in parameter.type.choices]
    return {"required": parameter.required, "choices": choices}


def describe_catalog(name: str) -> Description:
    """Return each event's fields, and each metric's instrument, unit and tags."""
    catalog = load(name)
    return {
        "events": {
            event: sorted(use.key for use in (*spec.measurements, *spec.metadata))
            for event, spec in catalog.events.items()
        },
        "metrics": {
            metric: [spec.instrument, spec.unit, *sorted(tag.attribute for tag in spec.tags)]
            for document in catalog.documents
            for metric, spec in document.metrics.items()
        },
    }


def describe_package() -> Description:
    """Return the distribution's extras and entry points."""
    distribution = metadata.distribution("heliograph")
    entry_points = [f"{entry.group}:{entry.name}" for entry in distribution.entry_points]
    return {
        "extras": sorted(distribution.metadata.get_all("Provides-Extra") or ()),
        "entry points": sorted(entry_points),
    }


def run_json_command(command: str, examples: Path) -> object:
    """Run a command in the directory `examples`, and return its parsed `--json` output."""
    output = StringIO()
    with chdir(examples), redirect_stdout(output):
        exit_code = main([*command.split(), "--json"])
    assert exit_code in {0, 1}, command
    return json.loads(output.getvalue())


def strip_values(document: object) -> object:
    """Reduce JSON to what `find_missing_keys` compares, which also removes any local paths."""
    if isinstance(document, dict):
        return {key: strip_values(value) for key, value in document.items()}
    if isinstance(document, list):
        return [strip_values(item) for item in document[:1]]
    return None


def write_json(path: Path, document: Mapping[str, object]) -> None:
    """Write a JSON object with one line per top-level key."""
    lines = [f"{json.dumps(key)}: {json.dumps(value)}" for key, value in document.items()]
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n", "utf-8")


def record_interface(source_tree: Path, record: Path) -> None:
    """Write `offered.json` and `printed.json` into a record that already has its examples."""
    write_json(record / "offered.json", describe_interface(source_tree))
    outputs = {
        command: strip_values(run_json_command(command, record / "examples"))
        for command in JSON_COMMANDS
    }
    write_json(record / "printed.json", outputs)


# --- Finding breaking changes ---


def find_breaking_changes(released: Description) -> Iterator[str]:
    """Yield a message for each part of a released interface that the installed one lacks."""
    for module_name, exports in released["modules"].items():
        for name, description in exports.items():
            for problem in check_export(module_name, name, description):
                yield f"{module_name}.{name}{problem}"

    commands = dict(describe_commands(root, "heliograph"))
    for command, options in released["commands"].items():
        if command not in commands:
            yield f"{command}: command is missing"
            continue
        for problem in check_options(options, commands[command]):
            yield f"{command}: {problem}"

    for name, catalog in released["catalogs"].items():
        for problem in check_catalog(catalog, describe_catalog(name)):
            yield f"{name}.yaml: {problem}"

    package = describe_package()
    for section, names in released["package"].items():
        yield from report_removed(f"the package's {section} lack", names, package[section])


def report_removed(prefix: str, old: Iterable[str], new: Container[str]) -> Iterator[str]:
    """Yield a message that starts with `prefix` for each item of `old` that is not in `new`."""
    return (f"{prefix} {item}" for item in old if item not in new)


def check_catalog(old: Description, new: Description) -> Iterator[str]:
    """Yield the events and metrics that were removed, or that lost a field or property."""
    for section, entries in old.items():
        for name, properties in entries.items():
            if name in new[section]:
                yield from report_removed(f"{name} has no", properties, new[section][name])
            else:
                yield f"{name} is missing"


def check_export(module_name: str, name: str, old: Description | str | None) -> Iterator[str]:
    """Yield the breaking changes of an exported name, as messages to append to that name."""
    try:
        value = resolve(module_name, name)
    except (ImportError, AttributeError):
        yield " is missing"
        return
    if old is None:
        return
    if isinstance(old, str):
        yield from check_signature(old, format_signature(value))
        return
    if not inspect.isclass(value):
        yield " is not a class"
        return
    # An enum's signature depends on the Python version.
    if not issubclass(value, enum.Enum):
        yield from check_signature(old["call"], format_signature(value))
    for base in old["bases"]:
        # A missing base class is reported under its own name.
        with suppress(ImportError, AttributeError):
            if not issubclass(value, pkgutil.resolve_name(base)):
                yield f" is not a subclass of {base}"
    members = list_members(value)
    for member, signature in old["members"].items():
        if member not in members:
            yield f".{member} is missing"
        elif signature is not None:
            for problem in check_signature(signature, format_member_signature(value, member)):
                yield f".{member}{problem}"


def check_signature(old_signature: str | None, new_signature: str | None) -> Iterator[str]:
    """Yield the reasons why the new signature rejects calls that the old one accepted."""
    if old_signature is None:
        return
    if new_signature is None:
        yield " can't be called"
        return
    old = parse_signature(old_signature)
    new = parse_signature(new_signature)
    new_kinds = {parameter.kind for parameter in new.values()}
    for name, parameter in old.items():
        yield from check_parameter(parameter, new.get(name), new_kinds)
    for name, parameter in new.items():
        is_required = parameter.default is Parameter.empty and parameter.kind not in VARIADIC_KINDS
        if is_required and name not in old:
            yield f" needs a new argument {name}"
    old_order = list_positional_names(old)
    new_order = list_positional_names(new)[: len(old_order)]
    if new_order != old_order and Parameter.VAR_POSITIONAL not in new_kinds:
        yield f" takes {', '.join(new_order)} where it took {', '.join(old_order)}"


def check_parameter(
    old: Parameter, new: Parameter | None, new_kinds: Container[object]
) -> Iterator[str]:
    """Yield the breaking change of one parameter, if there is one.

    Args:
        old: The released parameter.
        new: The current parameter of the same name, if there is one.
        new_kinds: The kinds of all current parameters.
    """
    if old.kind in VARIADIC_KINDS:
        if old.kind not in new_kinds:
            yield f" takes no *{old.name}"
    elif new is None:
        is_positional = old.kind is Parameter.POSITIONAL_ONLY
        catch_all = Parameter.VAR_POSITIONAL if is_positional else Parameter.VAR_KEYWORD
        if catch_all not in new_kinds:
            yield f" has no argument {old.name}"
    elif new.default is Parameter.empty and old.default is not Parameter.empty:
        yield f" needs the argument {old.name}"
    elif new.kind not in {old.kind, Parameter.POSITIONAL_OR_KEYWORD}:
        yield f" takes {old.name} only as {new.kind.description}"


def parse_signature(signature: str) -> Mapping[str, Parameter]:
    """Parse the result of `format_signature`."""
    return inspect.signature(eval(f"lambda {signature}: 0")).parameters


def list_positional_names(parameters: Mapping[str, Parameter]) -> list[str]:
    """Return the names of the parameters that can be passed by position, in order."""
    return [name for name, parameter in parameters.items() if parameter.kind in POSITIONAL_KINDS]


def check_options(old: Description, new: Description) -> Iterator[str]:
    """Yield the options and choices that a command has lost, and the options it now requires."""
    old = apply_argument_rename(old, new)
    previously_required: set[str] = set()
    for flags, option in old.items():
        spellings = set(flags.split())
        if option["required"]:
            previously_required |= spellings
        current = next((new[key] for key in new if spellings <= set(key.split())), None)
        if current is None:
            yield f"{flags} is missing"
        elif option["choices"] and current["choices"]:
            yield from report_removed(f"{flags} rejects", option["choices"], current["choices"])
    for flags, option in new.items():
        if option["required"] and previously_required.isdisjoint(flags.split()):
            yield f"{flags} is required"


def apply_argument_rename(old: Description, new: Description) -> Description:
    """Return the old options with a renamed positional argument, whose name no caller types."""
    removed = [name for name in old if not name.startswith("-") and name not in new]
    added = [name for name in new if not name.startswith("-") and name not in old]
    if len(removed) != 1 or len(added) != 1:
        return old
    return {added[0] if name == removed[0] else name: option for name, option in old.items()}


def find_missing_keys(old: object, new: object, path: str = "") -> Iterator[str]:
    """Yield the paths of the keys that JSON output has lost. Lists are checked by first item."""
    if isinstance(old, dict):
        if not isinstance(new, dict):
            yield f"{path} is not an object"
            return
        for key, value in old.items():
            if key in new:
                yield from find_missing_keys(value, new[key], f"{path}.{key}")
            else:
                yield f"{path}.{key}"
    elif isinstance(old, list) and isinstance(new, list) and old and new:
        yield from find_missing_keys(old[0], new[0], f"{path}[0]")


if __name__ == "__main__":
    record_interface(Path(sys.argv[1]), Path(sys.argv[2]))
