# SPDX-License-Identifier: Apache-2.0
"""Load catalogs by path or by name, or load all known catalogs. `registry` locates them.

An error in a catalog that the caller named is raised. One in a discovered catalog is logged, and
the catalog is skipped. Only `load`, `load_known` and `discover_catalogs` add their catalogs to
the process-wide policy.

The registry, the project's settings and the loader are imported lazily to keep startup fast.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial, reduce
from pathlib import Path
from typing import Any, Final
lazy from zipfile import Path as ZipPath

from heliograph._core.declared_catalogs import imported_catalogs, is_typed, register_imported
from heliograph._core.policy import ALL_NAMESPACES, Policy, declare_policy, record, set_unreadable
from heliograph._util.components import COMPONENTS, used_components
from heliograph._util.environment_variables import warn_misnamed_variables
from heliograph._util.files.problems import FileProblem
from heliograph._util.preloading import preload
from heliograph.catalog._catalog import Catalog, find_conflicts, find_original, is_copy
from heliograph.catalog._discovery import project_settings
from heliograph.catalog._discovery.installed_catalogs import (
    GROUP,
    OWN,
    Installed,
    built_in_catalogs,
    builtin_folder,
    installed,
    is_path,
)
from heliograph.catalog._discovery.project_settings import Project, require_readable, shorten
from heliograph.catalog._discovery.registry import (
    CATALOGS_ENV_VAR,
    CatalogList,
    catalog_lists,
    listed_in_environment,
    locate,
    resolve,
)
from heliograph.catalog._discovery.standalone_catalogs import Embedded, find_embedded
from heliograph.catalog._document_cache import read_cached
from heliograph.catalog._embedding.loaded_catalogs import offer_to_pickles
from heliograph.catalog._model import Document
from heliograph.catalog._policy import declarations_of, find_declarations, register
from heliograph.catalog._stale_references import reject_stale_references
from heliograph.catalog.errors import CatalogError, UnknownCatalogError
lazy from heliograph.catalog._loading.loader import load_document, load_module_data, load_text

type _Source = str | os.PathLike[str] | Installed | Embedded

__all__ = [
    "GROUP",
    "OWN",
    "builtin_folder",
    "installed",
    "is_path",
    "load",
    "load_installed",
]

_log: Final = logging.getLogger("heliograph.catalog")

# The list of installed catalogs, as a source for `set_unreadable`.
_INSTALLED_LIST: Final = "installed"


def load(*names_or_paths: str | os.PathLike[str]) -> Catalog:
    """Load and merge catalogs by name or path. Without arguments, load all known catalogs.

    The known catalogs are the application's own (in `HELIOGRAPH_CATALOGS`, or else in
    pyproject.toml), the installed ones, and those of the generated modules that are already
    imported. When loading all of them, an invalid catalog is skipped with a warning.

    From then on, the process's exports, handlers and live page redact the catalogs' sensitive
    fields, and its spans follow their `expected` exceptions.

    A string is a path if it contains a path separator or ends in .yaml or .yml. Any other string
    is the name of a known catalog, or of a package that contains a standalone module, which need
    not be imported yet. A file that is listed twice is loaded once.

    Raises:
        CatalogError: A catalog is invalid, or two catalogs conflict. The error lists every
            problem, and nothing is loaded.
        UnknownCatalogError: The only problem is that a named catalog is not installed.
        ImportError: PyYAML is not installed.
    """
    documents = load_documents(*names_or_paths) if names_or_paths else with_embedded(load_known())
    catalog = Catalog(documents)
    register(catalog.documents)
    if names_or_paths:
        declare_policy({"explicit_catalogs": [document.name for document in documents]})
    offer_to_pickles(catalog.documents)
    return catalog


def load_documents(*names_or_paths: str | os.PathLike[str]) -> list[Document]:
    """Load catalogs like `load`, but return them separately instead of merging them."""
    registrations = installed() if not all(map(is_path, names_or_paths)) else {}
    problems: list[FileProblem] = []
    missing: list[FileProblem] = []
    seen: set[str] = set()
    documents = []
    for name_or_path in names_or_paths:
        try:
            source = _locate(name_or_path, registrations)
            if (key := _identify(source)) not in seen:
                seen.add(key)
                documents.append(_load_source(source))
        except UnknownCatalogError as failure:
            missing += failure.faults
        except CatalogError as failure:
            problems += failure.faults
    if problems:
        raise CatalogError([*missing, *problems])
    if missing:
        raise UnknownCatalogError(missing)
    return documents


def _locate(name: str | os.PathLike[str], registrations: Mapping[str, Installed]) -> _Source:
    if is_path(name):
        return name
    if name in registrations:
        return registrations[str(name)]
    return locate(str(name))


def _identify(source: _Source) -> str:
    """Return a key that is equal for all references to one catalog."""
    if isinstance(source, dict):
        return str(source["catalog"])
    if isinstance(source, Installed):
        return source.name if source.path is None else _identify(str(source.path))
    return os.path.realpath(source)


def load_known(
    start: Path | None = None,
    *,
    strict: bool = False,
    log: logging.Logger = _log,
    defer: bool = False,
) -> list[Document]:
    """Load the application's own catalogs, followed by all installed ones.

    If a listed catalog has never been read, the policy withholds the values that it may have marked
    as sensitive. The result lacks the catalogs of generated modules, which `with_embedded` adds.

    Args:
        start: A directory in the project. Defaults to the working directory.
        strict: Whether to raise the errors of the catalogs in `HELIOGRAPH_CATALOGS`.
        log: The logger for errors in the application's own catalogs.
        defer: Whether a `DeferredDocument` may stand for the catalog of a component that hasn't
            been imported.
    """

    def report(source: str, failure: Exception) -> None:
        if source != CATALOGS_ENV_VAR:
            log.warning("Ignoring a catalog of the project: %s", failure)
        elif strict:
            raise failure
        else:
            log.error("A catalog in %s can't be used: %s", source, failure)

    warn_misnamed_variables()  # the built-in handlers and the live page also start here
    built_in = [_load_built_in(entry, defer=defer) for entry in built_in_catalogs().values()]
    application_catalogs: list[Document] = []
    for listed in catalog_lists(start):
        application_catalogs = _load_list(listed, built_in, partial(report, listed.source))
        is_unread = listed.error or set(listed.entries) - record.policy.locations.keys()
        set_unreadable(listed.source, [ALL_NAMESPACES] if is_unread else [])
        if is_unread:
            log.warning("Undeclared values are withheld until %s is corrected", listed.source)
        if application_catalogs:
            break
    if application_catalogs and not listed_in_environment():  # the project's list has replaced it
        set_unreadable(CATALOGS_ENV_VAR, [])
    documents = [*application_catalogs, *_unless_replaced(built_in, application_catalogs)]
    skipped: list[str] = []
    documents += load_installed(documents, skipped, protect_displaced=True)
    set_unreadable(_INSTALLED_LIST, skipped)
    register(documents)
    offer_to_pickles(documents)
    return documents


def _load_built_in(entry: Installed, *, defer: bool) -> Document:
    is_unused = entry.name in COMPONENTS and entry.name not in used_components
    if defer and is_unused and isinstance(entry.path, Path):
        return read_cached(entry.path, defer=True) or _load_registered(entry)
    return _load_registered(entry)


def _load_list(
    listed: CatalogList, built_in: Sequence[Document], report: Callable[[Exception], None]
) -> list[Document]:
    """Load the application's catalogs one by one, so that a failure only affects one of them."""
    if listed.error is not None:
        report(listed.error)
    loaded: dict[str, Document] = {}
    for entry in listed.entries:
        try:
            if listed.source == CATALOGS_ENV_VAR:
                [loaded[entry]] = load_documents(resolve(entry))
            else:
                [loaded[entry]] = load_all([Path(entry)])
        except (CatalogError, OSError) as failure:
            report(failure)
    register(loaded.values())  # their fields are sensitive even if they conflict
    others = _unless_replaced(built_in, loaded.values())
    by_file: dict[str, Document] = {}
    for entry, document in loaded.items():
        file = _identify(document.file)
        if file not in by_file and (
            problems := find_conflicts([*others, *by_file.values(), document])
        ):
            report(CatalogError(problems))
        else:
            by_file.setdefault(file, document)
            listed.remember(entry, document.file)
    return [*by_file.values()]


def _unless_replaced(
    built_in: Iterable[Document], application_catalogs: Iterable[Document]
) -> list[Document]:
    names = {document.name for document in application_catalogs}
    return [document for document in built_in if document.name not in names]


def discover_catalogs() -> Sequence[Document]:
    """Call `load_known` for a consumer that must work without any catalog, or without PyYAML.

    The catalogs are loaded once for all consumers, unless the places to search have changed. Those
    of components may be deferred.
    """
    register_imported()
    directory = ""
    with suppress(OSError):  # the working directory was deleted
        directory = os.getcwd()  # noqa: PTH109 - only a cache key
    documents, policy = _discover_once(directory, *listed_in_environment(), *sys.path)
    declare_policy(vars(policy))
    return documents


@lru_cache(1)
def _discover_once(*_search_paths: str) -> tuple[Sequence[Document], Policy]:
    try:
        documents = load_known(defer=True)
    except ImportError as failure:
        listed = [entry for catalog_list in catalog_lists() for entry in catalog_list.entries]
        third_party = [name for name, entry in installed().items() if entry.origin != OWN]
        set_unreadable(CATALOGS_ENV_VAR, [ALL_NAMESPACES] if listed else [])
        set_unreadable(_INSTALLED_LIST, third_party)
        if listed or third_party:
            _log.warning(
                "Can't read the catalogs %s, so undeclared values are withheld: %s",
                ", ".join([*listed, *third_party]),
                failure,
            )
        documents = []
    return documents, reduce(Policy.merge, map(find_declarations, documents), Policy())


def prepare_for_standalone_modules() -> None:
    """Import the loader along with any standalone module, whose first event will need it."""

    def preload_loader() -> None:
        with suppress(Exception):  # the first event reports it
            preload(load_module_data)

    record.on_standalone_import = preload_loader
    if not all(map(is_typed, imported_catalogs().values())):
        preload_loader()


def with_embedded(
    documents: Iterable[Document], embedded: Iterable[Mapping[str, Any]] | None = None
) -> list[Document]:
    """Return `documents`, followed by the generated modules' catalogs that aren't among them.

    A module's catalog is skipped with a warning if it is invalid or conflicts with another one.

    Args:
        documents: Catalogs that are already loaded.
        embedded: The data of the modules. Defaults to all that are imported.
    """
    merged = list(documents)
    for data in imported_catalogs().values() if embedded is None else embedded:
        if is_typed(data) and find_original(data, merged) is not None:
            continue
        try:
            document = _load_source(dict(data))
            if not is_copy(document, merged):
                _check_conflicts([*merged, document])
                merged.append(document)
        except CatalogError as failure:
            _log.warning("Ignoring the catalog of a generated module: %s", failure)
    return merged


def _check_conflicts(documents: Sequence[Document]) -> None:
    if problems := find_conflicts(documents):
        raise CatalogError(problems)


def with_namespaces(catalog: Catalog, patterns: Iterable[str]) -> Catalog:
    """Add the generated modules that event patterns refer to, even if they aren't imported yet."""
    embedded = find_referenced_modules(catalog.documents, patterns)
    return Catalog(with_embedded(catalog.documents, embedded)) if embedded else catalog


def find_referenced_modules(
    documents: Iterable[Document], patterns: Iterable[str]
) -> list[Embedded]:
    """Return the generated modules' catalogs for the patterns' namespaces that `documents` lack."""
    namespaces = dict.fromkeys(pattern.partition(".")[0] for pattern in patterns)
    declared = {name.partition(".")[0] for document in documents for name in document.events}
    candidates = [find_embedded(name) for name in namespaces if name not in declared]
    return [data for data in candidates if data is not None]


def load_installed(
    beside: Sequence[Document] = (),
    left_out: list[str] | None = None,
    *,
    protect_displaced: bool = False,
) -> list[Document]:
    """Load the installed catalogs, skipping third-party catalogs that are invalid or conflict.

    Such a catalog is logged rather than raised, because the application didn't ask for it and must
    be able to start without it. If two installed catalogs declare the same name, a catalog that
    stays within its own namespace wins.

    Args:
        beside: Catalogs that are already loaded. They take precedence over installed catalogs with
            the same name or the same entries.
        left_out: Collects the names of the catalogs that were skipped because of an error.
        protect_displaced: Whether to add the sensitive fields of a third-party catalog to the
            policy if another catalog takes precedence, because its library still emits them.

    Raises:
        CatalogError: A built-in catalog is invalid or conflicts with one in `beside`.
    """
    used_names = {document.name for document in beside}
    loaded: list[tuple[Installed, Document]] = []

    def skip(entry: Installed, failure: CatalogError) -> None:
        if entry.origin == OWN:
            raise failure
        if left_out is not None:
            left_out.append(entry.name)
        _log.warning("Skipping catalog %r from %s: %s", entry.name, entry.origin, failure)

    entries = dict(installed())
    for name, entry in entries.items():
        if entry.origin == OWN and entry.fault is not None:  # another package registers this name
            _log.warning("%s", entry.fault)
            entries[name] = entry._replace(fault=None)
        try:
            if name not in used_names:
                loaded.append((entry, _load_registered(entries[name])))
        except CatalogError as failure:
            skip(entry, failure)
    # Otherwise any package could displace the `shop` catalog by declaring one `shop.*` event.
    loaded.sort(key=lambda pair: _declares_foreign_names(*pair))
    documents: list[Document] = []
    for entry, document in loaded:
        if problems := find_conflicts([*beside, *documents, document]):
            skip(entry, CatalogError(problems))
        else:
            documents.append(document)
    if protect_displaced:
        _protect_displaced(entries.values(), [*beside, *documents])
    return documents


def _protect_displaced(entries: Iterable[Installed], used: Iterable[Document]) -> None:
    """Apply the redaction of the catalogs that are not used, but not their expected exceptions."""
    used_files = {_identify(document.file) for document in used}
    for entry in entries:
        if entry.origin != OWN and _identify(entry) not in used_files:
            with suppress(CatalogError):
                declare_policy({**declarations_of(_load_registered(entry)), "expected": {}})


def _declares_foreign_names(entry: Installed, document: Document) -> bool:
    """Return whether a third-party catalog declares events outside its own namespace."""
    if entry.origin == OWN:
        return False
    return not all(name.startswith(f"{document.name}.") for name in document.events)


def _load_source(source: _Source) -> Document:
    if isinstance(source, Installed):
        return _load_registered(source)
    if isinstance(source, dict):
        return load_module_data(source)
    return load_document(source, strict=False)


def _load_registered(entry: Installed) -> Document:
    """Load an installed catalog and check that its name matches its registration."""
    if entry.path is None or entry.fault is not None:
        raise CatalogError([entry.fault] if entry.fault is not None else [])
    document = _read_installed_file(entry.path, is_built_in=entry.origin == OWN)
    if document.name != entry.name:
        message = f"{entry.path}: the catalog is named {document.name!r}, but {entry.origin}"
        message = f"{message} registers it as {entry.name!r}"
        raise CatalogError([FileProblem(message, None, "use the same name in both places")])
    return document


def _read_installed_file(path: Path | ZipPath, *, is_built_in: bool) -> Document:
    if is_built_in and isinstance(path, Path) and (cached := read_cached(path)) is not None:
        return cached
    if isinstance(path, Path):
        return load_document(path, strict=False)
    return load_text(path.read_bytes(), str(path), strict=False)


# --- Loading for CLI commands, which raises errors instead of logging them ---


def catalogs(names_or_paths: Sequence[str] = ()) -> Catalog:
    """Load and merge catalogs by name or path.

    By default, this loads the application's own catalogs, plus all installed catalogs with other
    names. Unlike `load`, it raises `OSError` for a missing file.
    """
    if names_or_paths:
        require_readable(names_or_paths)
        return Catalog(load_documents(*names_or_paths))
    if named := listed_in_environment():
        return _with_installed(catalogs(named).documents)
    project = project_settings.find()
    return catalogs_of([project] if project is not None else [])


def load_one(name_or_path: str) -> Document:
    """Load a single catalog strictly, without merging it. A missing file raises `OSError`."""
    require_readable([name_or_path])
    [document] = load_documents(name_or_path)
    reject_stale_references([document])
    return document


def catalogs_of(projects: Iterable[Project]) -> Catalog:
    """Load and merge the projects' catalogs and all installed catalogs with other names."""
    files = {
        settings.catalog.resolve(): settings.catalog
        for project in projects
        for settings in project.catalogs
    }
    return _with_installed(load_all(files.values()))


def _with_installed(documents: Sequence[Document]) -> Catalog:
    _check_conflicts(documents)
    return Catalog([*documents, *load_installed(documents)])


def load_all(paths: Iterable[Path]) -> list[Document]:
    """Load each catalog separately, and raise the problems of all of them in one error."""
    documents: list[Document] = []
    problems: list[FileProblem] = []
    display_paths = [shorten(path) for path in paths]
    try:
        require_readable(display_paths)
    except FileNotFoundError as error:
        reason = "pyproject.toml lists a catalog that does not exist"
        raise FileNotFoundError(error.errno, reason, error.filename) from error
    for path in display_paths:
        try:
            documents.append(_load_source(path))
        except CatalogError as error:
            problems.extend(error.faults)
    if problems:
        raise CatalogError(problems)
    return documents
