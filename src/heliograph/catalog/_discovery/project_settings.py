# SPDX-License-Identifier: Apache-2.0
"""Project configuration from the `[tool.heliograph]` table in pyproject.toml.

    [tool.heliograph]
    ignore = ["attribute-foreign:modbus.address.start"]   # lint and scan findings to suppress
    schema = "catalogs/catalog.schema.json"               # where to write the format's JSON Schema

    [[tool.heliograph.catalogs]]
    catalog = "catalogs/shop.yaml"
    python = "src/shop/events.py"                         # what to generate, and where
    standalone = "src/shop/_telemetry.py"
    licence = "Apache-2.0"                                # SPDX header of the generated modules
    markdown = "docs/events.md"
    weaver = "registry"
    grafana = "dashboards/shop.json"
    vmui = "vmui/shop.json"
    alerts = "alerts/shop.yaml"
    plain_alerts = true                                   # like `catalog alerts --plain`

Paths are relative to the directory of pyproject.toml. Commands that take catalogs default to the
ones listed here.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from stat import S_ISDIR
from typing import Any, Final, NamedTuple

from heliograph._util.files.directories import files_below
from heliograph._util.files.problems import FileProblems, Where
from heliograph._util.files.reading_and_writing import MAX_BYTES, parse_toml, read_bytes
from heliograph._util.lazy_patterns import lazy_pattern
from heliograph.catalog._discovery.installed_catalogs import installed, is_path
lazy from heliograph._util.files.scalar_shapes import Flag, Text
lazy from heliograph._util.files.shapes import Key, ListOf, Record, check_values

KINDS: Final = ("python", "standalone", "markdown", "weaver", "grafana", "vmui", "alerts")
"""The kinds of output that can be generated from a catalog."""

_TABLE: Final = "tool.heliograph"
# Matches `tool.heliograph`, and `[tool]` or `tool =`, in which `heliograph` may be a key.
_TABLE_OR_PARENT: Final = lazy_pattern(r"""\btool(\W*heliograph|["'\s]*[]=])""")


class ProjectError(ValueError):
    """The project's settings are unreadable or invalid."""


class CatalogSettings(NamedTuple):
    """One of the project's catalogs and its generated outputs."""

    catalog: Path
    outputs: Mapping[str, Path]
    """Output paths by kind. The path is a directory for `weaver` and a file otherwise."""
    licence: str | None = None
    plain_alerts: bool = False


class Project(NamedTuple):
    """The settings of one project."""

    file: Path
    catalogs: tuple[CatalogSettings, ...] = ()
    schema: Path | None = None
    ignore: tuple[str, ...] = ()
    name: str = ""
    """The name from the `[project]` table, or else the name of the project's directory."""

    def owns(self, catalog: Path) -> bool:
        """Return whether this is the closest project that encloses a catalog file.

        An installed catalog belongs to no project, even if the virtual environment is inside one.
        """
        if "site-packages" in catalog.parts:
            return False
        nearest = find(catalog.resolve().parent)
        return nearest is not None and nearest.file.samefile(self.file)


def find(start: Path | None = None) -> Project | None:
    """Return the settings of the project that encloses `start`, or None if there is none.

    This uses the nearest pyproject.toml with a `[tool.heliograph]` table, searching upward from
    `start` (by default, the working directory).

    Raises:
        ProjectError: The settings are invalid. The error lists every problem.
    """
    directory = (start or Path.cwd()).absolute()
    for candidate in (directory, *directory.parents):
        project = read_project(candidate / "pyproject.toml")
        if project is not None:
            return project
    return None


def find_below(directory: Path) -> list[Project]:
    """Return the settings of all projects in a directory tree."""
    files = files_below(directory.absolute(), "pyproject.toml")
    return [project for file in files if (project := read_project(file)) is not None]


def read_project(file: Path) -> Project | None:
    """Read a pyproject.toml. Return None if it is missing or has no `[tool.heliograph]` table."""
    if not _may_have_settings(file):
        return None
    try:
        pyproject = parse_toml(read_bytes(file))
    except ValueError as error:
        msg = f"{file}: invalid TOML: {error}"
        raise ProjectError(msg) from error
    tools, project = pyproject.get("tool"), pyproject.get("project")
    table = tools.get("heliograph") if isinstance(tools, dict) else None
    if table is None:
        return None
    name = project.get("name") if isinstance(project, dict) else None
    return read(file, table)._replace(name=str(name or file.parent.name))


def _may_have_settings(path: Path) -> bool:
    """Return whether a file may have the table. Syntax errors in any other file are irrelevant."""
    if not os.path.isfile(path):  # noqa: PTH113 - Path.is_file raises in an inaccessible directory
        return False
    with path.open("rb") as file:
        # This preserves the ASCII characters of UTF-8 and UTF-16, even if others are invalid.
        text = file.read(MAX_BYTES).replace(b"\0", b"").decode("ascii", "replace")
    return "heliograph" in text and _TABLE_OR_PARENT.search(text) is not None


def read(file: Path, table: Any) -> Project:
    """Validate a parsed `[tool.heliograph]` table, resolving paths relative to `file`."""
    problems = FileProblems()
    values = check_values(
        table, _settings_schema(), problems, Where(str(file), 0, 0, _TABLE)
    ).plain()
    if problems:
        raise ProjectError("\n".join(map(str, problems)))
    directory = file.parent
    return Project(
        file=file,
        catalogs=tuple(
            _parse_catalog_settings(directory, entry) for entry in values.get("catalogs", ())
        ),
        schema=directory / values["schema"] if "schema" in values else None,
        ignore=values.get("ignore", ()),
    )


def _settings_schema() -> Record:
    catalog = Record(
        "the table",
        "One catalog",
        (
            Key("catalog", Text(), "Path, or the name of an installed catalog", required=True),
            Key("licence", Text(), "SPDX identifier for the first line of the Python modules"),
            *(Key(kind, Text(), "Output path") for kind in KINDS),
            Key("plain_alerts", Flag(), "Generate plain alert rules", synonyms=("plain",)),
        ),
    )
    return Record(
        "the table",
        "The project's settings",
        (
            Key("catalogs", ListOf(catalog), "The project's catalogs"),
            Key("ignore", ListOf(Text()), "Lint and scan findings to suppress"),
            Key("schema", Text(), "Where to write the JSON Schema of catalogs"),
        ),
    )


def _parse_catalog_settings(directory: Path, entry: Mapping[str, Any]) -> CatalogSettings:
    outputs = {
        kind: Path(os.path.normpath(directory / entry[kind])) for kind in KINDS if kind in entry
    }
    catalog = _resolve_catalog(directory, entry["catalog"])
    return CatalogSettings(
        catalog, frozendict(outputs), entry.get("licence"), entry.get("plain_alerts", False)
    )


def _resolve_catalog(directory: Path, catalog: str) -> Path:
    """Resolve a catalog path, or the name of an installed catalog, to a file."""
    file = Path(os.path.normpath(directory / catalog))
    if is_path(catalog) or file.is_file() or (registration := installed().get(catalog)) is None:
        return file
    return registration.path if isinstance(registration.path, Path) else file


def shorten(path: Path) -> str:
    """Return a path relative to the working directory if it is inside that directory."""
    try:
        return str(path.relative_to(Path.cwd()))
    except FileNotFoundError, ValueError:  # the directory was deleted, or doesn't contain it
        return str(path)


def require_readable(names_or_paths: Iterable[str]) -> None:
    """Raise `OSError` for a missing or unreadable file, which has its own CLI exit code."""
    for name_or_path in names_or_paths:
        if is_path(name_or_path):
            # Don't open the file, because that would drain a pipe such as <(git show
            # v1:shop.yaml).
            status = Path(name_or_path).stat()
            if S_ISDIR(status.st_mode):
                raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), name_or_path)
            if not os.access(name_or_path, os.R_OK):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), name_or_path)
