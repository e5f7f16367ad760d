# SPDX-License-Identifier: Apache-2.0
"""Attach handlers from a YAML config file.

A handler config file lists functions and the events to attach them to:

    catalogs: [modboss, shop.yaml]        # names or relative paths; default: all known
    handlers:
      - id: slow-reads
        events: modboss.read.stop         # a pattern, or a list of them
        handler: "shop.watch:warn_when_slow"
        config: {limit_ns: 50000000}
        on_failure: quarantine
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, Self

import heliograph
from heliograph._argument_checks import (
    COROUTINE,
    accepts_arguments,
    code_flags,
    config_check,
    is_callable_class,
)
from heliograph._core.protocols import Handler, OnFailure
from heliograph._util.files.problems import (
    FileProblem,
    FileProblems,
    StopReadingError,
    Where,
    did_you_mean,
    shorten,
)
from heliograph._util.files.scalar_shapes import (
    Anything,
    Choice,
    Text,
    ValidatedMapping,
    ValidatedValue,
)
from heliograph._util.files.shapes import Either, Key, ListOf, Record, check_file
from heliograph._util.public_classes import set_module
from heliograph.catalog._catalog import Catalog
from heliograph.catalog._find import is_path, load, with_namespaces
from heliograph.catalog.errors import CatalogError, ConfigError, PatternError

_DOTTED: Final = r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)*"
_PATTERN: Final = Text("a pattern of event names", r"[a-z0-9_.*]+", "shop.order.*")

HANDLER: Final = Record(
    "handler",
    "A function attached to events",
    (
        Key("id", Text(), "Handler ID, unique within the dispatcher", required=True),
        Key(
            "events",
            Either(_PATTERN, ListOf(_PATTERN, min_items=1)),
            "Patterns of the events to attach the handler to",
            required=True,
        ),
        Key(
            "handler",
            Text("a path to a function", f"{_DOTTED}:{_DOTTED}", '"package.module:function"'),
            "Import path of the handler function",
            required=True,
        ),
        Key(
            "config",
            Anything(),
            "Value passed to the handler as its fourth argument",
            default_description="nothing",
        ),
        Key(
            "on_failure",
            Choice("policy", ("detach", "keep", "quarantine")),
            "What to do when the handler raises an exception",
            default_description="keep",
        ),
    ),
)
"""The schema of one handler entry."""

HANDLERS: Final = Record(
    "handler config file",
    "Which functions are attached to which events",
    (
        Key(
            "catalogs",
            ListOf(Text("the name or path of a catalog"), min_items=1),
            "Catalogs to match the patterns against, by name or by path relative to this file",
            default_description="all known",
        ),
        Key("handlers", ListOf(HANDLER), "Handlers to attach", required=True),
    ),
)
"""The schema of a handler config file."""


@set_module("heliograph.catalog")
class Attachment:
    """The handlers attached from a config file. Usable as a context manager that detaches them.

    Attributes:
        events: Maps each handler ID to the events that the handler was attached to.
    """

    events: Mapping[str, tuple[str, ...]]

    def __init__(
        self, events: Mapping[str, tuple[str, ...]], telemetry: heliograph.Telemetry
    ) -> None:
        self.events = events
        self._telemetry = telemetry
        self._closed = False

    @property
    def handler_ids(self) -> tuple[str, ...]:
        """The handler IDs, in file order."""
        return tuple(self.events)

    def close(self) -> None:
        """Detach the handlers that are still attached. This method is idempotent."""
        if not self._closed:
            self._closed = True
            for handler_id in self.events:
                with suppress(heliograph.HandlerNotFoundError):  # already detached
                    self._telemetry.detach(handler_id)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


def attach_from_config(
    path: str | os.PathLike[str],
    *,
    catalog: Catalog | None = None,
    telemetry: heliograph.Telemetry | None = None,
) -> Attachment:
    """Attach all the handlers in a config file, or none of them if there is an error.

    Args:
        path: The config file. The modules that it names are imported, so it must be trusted like
            code.
        catalog: Overrides the catalogs listed in the file.
        telemetry: The dispatcher, or None for the default one.

    Returns:
        An `Attachment` that detaches the handlers when closed.

    Raises:
        ConfigError: The file is unreadable or invalid, or refers to something that doesn't exist.
            The error lists every problem.
        ImportError: PyYAML is not installed.
    """
    problems = FileProblems()
    planned = Handlers(())
    with suppress(StopReadingError):
        section = check_file(path, HANDLERS, problems)
        if section is not None:
            planned = plan_handlers(section, Path(path).parent, problems, catalog=catalog)
    if problems:
        raise ConfigError(problems)
    return planned.attach(telemetry)


def plan_handlers(
    section: ValidatedMapping,
    directory: Path,
    problems: FileProblems,
    *,
    catalog: Catalog | None = None,
) -> Handlers:
    """Import the handlers in a config section and resolve their event patterns.

    Args:
        section: A validated mapping, which may have more keys than `HANDLERS` defines.
        directory: The base directory for relative catalog paths.
        problems: Collects the errors.
        catalog: Overrides the catalogs listed in the section.
    """
    if catalog is None:
        catalog = _load_catalogs(section, directory, problems)
    lacking = FileProblems()
    return Handlers(tuple(_parse_plans(section, catalog, problems, lacking)), tuple(lacking))


class Handlers:
    """The imported handlers of a config file, which can be attached more than once.

    `lacking` holds problems that may be transient, such as a missing directory. The affected
    handlers are attached anyway and log the problem themselves.
    """

    lacking: tuple[FileProblem, ...]

    def __init__(self, plans: tuple[_Plan, ...], lacking: tuple[FileProblem, ...] = ()) -> None:
        self._plans = plans
        self.lacking = lacking

    def __repr__(self) -> str:
        return f"<{len(self._plans)} handlers of a file>"

    def __contains__(self, handler: object) -> bool:
        return any(plan.handler is handler for plan in self._plans)

    def attach(self, telemetry: heliograph.Telemetry | None = None) -> Attachment:
        """Attach all the handlers, or none of them if there is an error.

        Raises:
            ConfigError: A handler ID is already in use, or a handler is a coroutine function.
        """
        dispatcher = heliograph.default() if telemetry is None else telemetry
        attached: dict[str, tuple[str, ...]] = {}
        try:
            for plan in self._plans:
                plan.attach(dispatcher)
                attached[plan.handler_id] = plan.events
        except BaseException:
            Attachment(attached, dispatcher).close()
            raise
        return Attachment(MappingProxyType(attached), dispatcher)


@dataclass(frozen=True, slots=True)
class _Plan:
    """One imported handler with its events and options."""

    handler_id: str
    events: tuple[str, ...]
    handler: Handler
    config: Any
    on_failure: OnFailure
    where: Where
    catalog: Catalog

    def attach(self, telemetry: heliograph.Telemetry) -> None:
        self.catalog.govern(telemetry)
        try:
            telemetry.attach_many(
                self.handler_id,
                self.catalog.with_old_names(self.events),
                self.handler,
                self.config,
                on_failure=self.on_failure,
            )
        except (TypeError, ValueError) as failure:  # duplicate ID, or a coroutine function
            raise ConfigError([FileProblem(str(failure), self.where)]) from failure


def _load_catalogs(section: ValidatedMapping, directory: Path, problems: FileProblems) -> Catalog:
    """Load the catalogs listed in the file. On failure, report it and return an empty catalog."""
    names_or_paths: list[str | os.PathLike[str]] = [
        directory / validated.value if is_path(validated.value) else validated.value
        for validated in section.items("catalogs")
    ]
    try:
        if names_or_paths:
            return load(*names_or_paths)
        entries = [validated.value for validated in section.items("handlers")]
        return with_namespaces(
            load(), [validated.value for entry in entries for validated in _patterns(entry)]
        )
    except CatalogError as failure:
        for problem in failure.faults:
            # An unknown catalog has no location, so report it at the `catalogs` key.
            problems.add(
                problem.message, problem.where or section.where_of("catalogs"), problem.fix
            )
    return Catalog(())


def _parse_plans(
    section: ValidatedMapping, catalog: Catalog, problems: FileProblems, lacking: FileProblems
) -> list[_Plan]:
    plans: dict[str, _Plan] = {}
    for validated in section.items("handlers"):
        entry: ValidatedMapping = validated.value
        events = _parse_events(entry, catalog, problems)
        handler = _import_handler(entry, problems)
        _check_config(handler, entry, problems, lacking)
        handler_id = entry.get("id")
        if handler_id in plans:
            message = f"handler id {handler_id!r} is listed twice"
            problems.add(message, entry.where_of("id"), "rename one of them")
        elif handler_id is not None and handler is not None:
            plans[handler_id] = _Plan(
                handler_id,
                events,
                handler,
                entry.get("config"),
                entry.get("on_failure", "keep"),
                validated.where,
                catalog,
            )
    return list(plans.values())


def _check_config(
    handler: Handler | None, entry: ValidatedMapping, problems: FileProblems, lacking: FileProblems
) -> None:
    """Report the problems that a handler's own `check_config` finds."""
    check = config_check(handler)
    if check is None:
        return
    where = entry.where_of("config")
    try:
        check(entry.get("config"))
    except CatalogError as failure:
        for problem in failure.faults:
            if problem.where is None or Path(problem.where.file).exists():
                problems.add(problem.message, problem.where or where, problem.fix)
            else:
                fix = "paths in `config` are relative to the working directory, not to this file"
                problems.add(f"catalog {problem.where.file!r} not found", where, fix)
    except OSError as failure:
        lacking.add(failure.strerror or str(failure), where)
    except Exception as failure:  # noqa: BLE001 - the check is the application's code
        problems.add(str(failure) or type(failure).__name__, where)


def _patterns(entry: ValidatedMapping) -> tuple[ValidatedValue, ...]:
    events = entry.get("events", ())
    return (
        events if isinstance(events, tuple) else (ValidatedValue(events, entry.where_of("events")),)
    )


def _parse_events(
    entry: ValidatedMapping, catalog: Catalog, problems: FileProblems
) -> tuple[str, ...]:
    names: list[str] = []
    for validated in _patterns(entry):
        # If the catalogs failed to load, that was already reported and no pattern can match.
        if catalog.documents:
            try:
                names += catalog.select(validated.value)
            except PatternError as failure:
                message = f"no event matches {failure.pattern!r}"
                problems.add(message, validated.where, failure.suggestions)
    return tuple(dict.fromkeys(names))


def _import_handler(entry: ValidatedMapping, problems: FileProblems) -> Handler | None:
    """Import the function that an entry names, or report the error and return None."""
    path: str | None = entry.get("handler")
    if path is None:
        return None
    where = entry.where_of("handler")
    module_name, _, attributes = path.partition(":")
    try:
        target: Any = importlib.import_module(module_name)
    except Exception as failure:  # noqa: BLE001 - a module may raise anything when it is imported
        missing = failure.name if isinstance(failure, ModuleNotFoundError) else None
        if missing is not None and f"{module_name}.".startswith(f"{missing}."):
            fix = "correct its name, or make it importable"
            problems.add(f"no module named {missing!r}", where, fix)
        else:
            reason = f"{type(failure).__name__}: {shorten(str(failure), 200)}"
            problems.add(f"failed to import {module_name!r}: {reason}", where, "fix that module")
        return None
    for attribute in attributes.split("."):
        if not hasattr(target, attribute):
            name = getattr(target, "__name__", type(target).__name__)
            fix = did_you_mean(attribute, dir(target), "correct its name, or define it")
            problems.add(f"{name!r} has no attribute {attribute!r}", where, fix)
            return None
        target = getattr(target, attribute)
    if not callable(target) or is_callable_class(target):
        description = "a class" if callable(target) else f"of type {type(target).__name__}"
        fix = "name a function, such as heliograph.handlers:json_line"
        problems.add(f"{path!r} is {description}", where, fix)
        return None
    # Coroutine functions are rejected later, when they are attached.
    if not code_flags(target) & COROUTINE and not accepts_arguments(target, 4):
        message = f"{path!r} can't be called with four arguments"
        problems.add(message, where, "it must accept event, measurements, metadata, config")
        return None
    handler: Handler = target
    return handler
