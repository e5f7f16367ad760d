# SPDX-License-Identifier: Apache-2.0
"""Warn about missing instrumentation packages, without which auto-instrumentation misses a library.

A service with an uninstrumented web framework would otherwise export nothing, with no hint why.
Only the application's own imports count, because frameworks and heliograph import libraries too.
"""

from __future__ import annotations

import logging
import os
import re
import sys
from collections.abc import Container, Iterator
from importlib.metadata import Distribution, distributions, entry_points
from importlib.util import find_spec
from types import FunctionType, ModuleType
from typing import Any, Final
lazy import sysconfig

from heliograph._util.distributions import distribution_name, installed_version, normalize_name
from heliograph._util.lazy_patterns import lazy_pattern

_log: Final = logging.getLogger("heliograph.otel")

# Library module -> the suffix of its instrumentation's package name.
LIBRARIES: Final = {
    "MySQLdb": "mysqlclient",
    "aio_pika": "aio-pika",
    "aiobotocore": "botocore",
    "aiohttp": "aiohttp-client",
    "aiohttp.web": "aiohttp-server",
    "aiokafka": "aiokafka",
    "aiopg": "aiopg",
    "asyncpg": "asyncpg",
    "boto3": "botocore",
    "botocore": "botocore",
    "cassandra": "cassandra",
    "celery": "celery",
    "confluent_kafka": "confluent-kafka",
    "django": "django",
    "falcon": "falcon",
    "fastapi": "fastapi",
    "flask": "flask",
    "grpc": "grpc",
    "httpx": "httpx",
    "httpx2": "httpx",
    "kafka": "kafka-python",
    "mysql.connector": "mysql",
    "openai": "genai-openai",  # OpenTelemetry's own list still has the superseded `openai-v2`
    "pika": "pika",
    "psycopg": "psycopg",
    "psycopg2": "psycopg2",
    "pymemcache": "pymemcache",
    "pymongo": "pymongo",
    "pymssql": "pymssql",
    "pymysql": "pymysql",
    "pyramid": "pyramid",
    "redis": "redis",
    "remoulade": "remoulade",
    "requests": "requests",
    "sqlalchemy": "sqlalchemy",
    "starlette": "starlette",
    "tornado": "tornado",
    "tortoise": "tortoiseorm",
    "urllib3": "urllib3",
}
_PACKAGE_PREFIX: Final = "opentelemetry-instrumentation-"
_DRIVERS: Final = (
    "MySQLdb",
    "aiopg",
    "asyncpg",
    "mysql.connector",
    "psycopg",
    "psycopg2",
    "pymssql",
    "pymysql",
)
# Library -> the libraries whose instrumentation also covers it. For example, a FastAPI application
# is a Starlette application, and SQLAlchemy calls a database driver.
_COVERED_BY: Final = {
    "starlette": ("fastapi",),
    **dict.fromkeys(_DRIVERS, ("sqlalchemy", "tortoise")),
}
# Instrumentation -> the module with which its library traces requests even without it.
_BUILTIN_TELEMETRY: Final = {
    "fastapi": "fastapi.telemetry",
    "starlette": "starlette.middleware.opentelemetry",
}
# Patterns of instrumentation names, and of the `NAME=value` settings that those share.
_SERVERS: Final = "aiohttp-server|django|falcon|fastapi|flask|pyramid|starlette|tornado"
_CLIENTS: Final = "aiohttp-client|httpx|requests|urllib3"
_SHARED_SETTINGS: Final = (
    (_SERVERS, "OTEL_INSTRUMENTATION_HTTP_CAPTURE_HEADERS_SERVER_"),
    (_CLIENTS, "OTEL_INSTRUMENTATION_HTTP_CAPTURE_HEADERS_CLIENT_"),
    (f"{_SERVERS}|{_CLIENTS}", "OTEL_PYTHON_(EXCLUDED_URLS|INSTRUMENTATION_HTTP_)"),
    (f"{_SERVERS}|{_CLIENTS}", "OTEL_SEMCONV_STABILITY_OPT_IN=.*http/dup"),
)
# Django imports the driver named in its settings, so the application itself doesn't.
_DRIVER_LOADER: Final = "django"
_TELEMETRY_PACKAGES: Final = frozenset({"heliograph", "opentelemetry"})
# Matches in other installation paths, such as the user's or those of the system's packages.
_PACKAGES_DIR: Final = lazy_pattern(r"[/\\](site|dist)-packages[/\\]")
# Web application classes, as (module, name).
_APPLICATION_CLASSES: Final = (
    ("django.core.handlers.base", "BaseHandler"),
    ("fastapi", "FastAPI"),
    ("flask", "Flask"),
    ("starlette.applications", "Starlette"),
)


version_conflicts: Final[dict[str, str]] = {}
"""Instrumentation packages that don't support the installed library, with the unlogged reason."""


def globals_of(module: object) -> dict[str, Any]:
    """Return the globals of an entry of `sys.modules`, without triggering a lazy import."""
    if not issubclass(type(module), ModuleType):
        return {}
    # Any attribute access, even `vars`, executes a module that `LazyLoader` has deferred.
    namespace: dict[str, Any] = vars(ModuleType)["__dict__"].__get__(module)
    return namespace


class _Findings:
    """The results of inspecting `sys.modules`, which is only repeated after further imports."""

    def __init__(self) -> None:
        self.module_count: int = 0
        """The size of `sys.modules` at the last inspection."""
        self.missing: dict[str, None] = {}
        """The missing packages, as an ordered set."""
        self.logged: set[str] = set()
        self.checked: set[str] = set()
        """The instrumentations whose environment variables have been checked."""


_findings: Final = _Findings()


def missing_packages() -> list[str]:
    """Return the missing instrumentations of the libraries that the application has imported."""
    if _findings.module_count != len(sys.modules):
        _findings.module_count = len(sys.modules)
        _inspect_imports()
    return list(_findings.missing)


def _inspect_imports() -> None:
    """Record the missing packages, and warn about installed ones that are incompatible."""
    # Inspecting all modules is slow, and can only find something if a package is lacking.
    loaded = LIBRARIES.keys() & sys.modules.copy().keys()
    if not version_conflicts and all(_is_instrumented(library, ()) for library in loaded):
        return
    excluded = os.environ.get("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "").split(",")
    disabled = {name.strip().replace("_", "-") for name in excluded}
    imported = _imported_libraries()
    for library in imported:
        name = LIBRARIES[library]
        package = _PACKAGE_PREFIX + name
        others = _packages_with_entry_point(library) if version_conflicts else ()
        for candidate in (package, *others):
            if reason := version_conflicts.pop(candidate, None):
                _log.warning(
                    "%s is not instrumented: its instrumentation %s. Try upgrading: pip install "
                    "--upgrade opentelemetry-sdk opentelemetry-exporter-otlp-proto-http %s",
                    library,
                    reason,
                    candidate,
                )
        if disabled.isdisjoint({name, library, "*"}) and not _is_instrumented(library, imported):
            _findings.missing.setdefault(package)


def warn_missing_packages() -> None:
    """Log each missing package once. Call this again after more libraries have been imported."""
    unlogged = [package for package in missing_packages() if package not in _findings.logged]
    if unlogged:
        _findings.logged.update(unlogged)
        # Without the SDK in the command, pip could change the version of the API alone.
        _log.warning(
            "The application uses libraries whose telemetry is not exported. Either list them in "
            "OTEL_PYTHON_DISABLED_INSTRUMENTATIONS, or run this command, which names the installed "
            "SDK to keep its version compatible: pip install %s opentelemetry-sdk",
            " ".join(unlogged),
        )
    needed = {package.removeprefix(_PACKAGE_PREFIX) for package in _findings.logged}
    needed.update(name for name, module in _BUILTIN_TELEMETRY.items() if module in sys.modules)
    for name in sorted(needed - _findings.checked):
        _findings.checked.add(name)
        _warn_ignored_variables(name)


def _warn_ignored_variables(name: str) -> None:
    """Log the variables that only this instrumentation would apply, if it isn't installed."""
    patterns = [pattern for names, pattern in _SHARED_SETTINGS if re.fullmatch(names, name)]
    pattern = "|".join([*patterns, f"OTEL_PYTHON_{name.upper().replace('-', '_')}_"])
    settings = os.environ.copy().items()
    ignored = [key for key, value in settings if value and re.match(pattern, f"{key}={value}")]
    if ignored and not _packages_with_entry_point(name):
        _log.warning(
            "%s ignores %s without its instrumentation. To fix that: pip install %s "
            "opentelemetry-sdk%s",
            name,
            ", ".join(sorted(ignored)),
            _PACKAGE_PREFIX + name,
            ", and don't use OpenTelemetryMiddleware too" if name == "starlette" else "",
        )


def missing_installed_packages() -> Iterator[tuple[str, str]]:
    """Yield each installed but uninstrumented library, with the package that it needs.

    Dependencies of other packages are skipped, because the application may not use them directly.
    A package that requires heliograph counts as the application.
    """
    direct: set[str] = set()
    indirect: set[str] = set()
    # `packages_distributions` would fail as a whole if one distribution has no metadata.
    installed: dict[str, set[str]] = {}
    for distribution in distributions():
        if (package := distribution_name(distribution)) is None:
            continue
        requirements = distribution.requires or ()
        required = {normalize_name(line) for line in requirements if "extra ==" not in line}
        if "heliograph" in required:
            direct |= required
        else:
            indirect |= required
        for module in _top_level_modules(distribution):
            installed.setdefault(module, set()).add(normalize_name(package))
    indirect -= direct
    for library, name in LIBRARIES.items():
        packages = installed.get(library.partition(".")[0])
        if packages and packages.isdisjoint(indirect) and not _is_instrumented(library, installed):
            yield library, _PACKAGE_PREFIX + name


def _top_level_modules(distribution: Distribution) -> set[str]:
    if declared := (distribution.read_text("top_level.txt") or "").split():
        return set(declared)
    files = distribution.files or ()
    return {file.parts[0].removesuffix(".py") for file in files if file.suffix == ".py"}


def _is_instrumented(library: str, present: Container[str]) -> bool:
    if library == "fastapi" and find_spec("fastapi.telemetry") is not None:
        return True  # newer versions have built-in telemetry
    if library == "starlette" and _BUILTIN_TELEMETRY[library] in sys.modules:
        return True  # the application uses Starlette's own middleware
    if any(other in present for other in _COVERED_BY.get(library, ())):
        return True
    recommended = _PACKAGE_PREFIX + LIBRARIES[library]
    return bool(installed_version(recommended) or _packages_with_entry_point(library))


def _packages_with_entry_point(library: str) -> set[str]:
    """Return the packages, from any maker, whose instrumentation is named after a library."""
    entries = entry_points(group="opentelemetry_instrumentor", name=library)
    return {distribution_name(entry.dist) or entry.name for entry in entries}


def _imported_libraries() -> set[str]:
    """Return the libraries that the application's own modules import."""
    library_dirs = tuple({sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")})
    imports: dict[str, set[str]] = {}
    application_packages = {"__main__"}
    classes = (
        globals_of(sys.modules.get(module)).get(name) for module, name in _APPLICATION_CLASSES
    )
    applications = tuple(filter(None, classes))
    for name, module in sys.modules.copy().items():
        package = name.partition(".")[0]
        if type(module) is ModuleType and package not in _TELEMETRY_PACKAGES:
            names = _imported_packages(module)
            imports.setdefault(package, set()).update(names)
            file = str(vars(module).get("__file__") or "")
            is_installed = file.startswith(library_dirs) or _PACKAGES_DIR.search(file)
            # An installed package counts as the application if it uses heliograph or creates a web
            # application.
            if (
                "heliograph" in names
                or (file and not is_installed)
                or any(
                    issubclass(type(value), applications) for value in list(vars(module).values())
                )
            ):
                application_packages.add(package)
    drivers = imports.get(_DRIVER_LOADER, set()).intersection(_DRIVERS)
    imported = drivers.union(*(imports.get(package, ()) for package in application_packages))
    return imported & LIBRARIES.keys()


def _imported_packages(module: ModuleType) -> set[str]:
    """Return the packages (or known submodules) from which a module has imported names."""
    packages: set[str] = set()
    for value in list(vars(module).values()):
        kind = type(value)  # `isinstance` would read `__class__`, which can have side effects
        if kind is ModuleType:
            name = vars(value).get("__name__")
            if name == "mysql" and "connector" in vars(value):
                name = "mysql.connector"  # `import mysql.connector` only binds `mysql`
        elif kind is FunctionType:
            name = value.__module__
        elif issubclass(kind, type):
            # Read the class's namespace directly, because a metaclass may intercept attributes.
            name = vars(type)["__dict__"].__get__(value).get("__module__")
        else:
            continue
        package, _, rest = str(name).partition(".")
        submodule = f"{package}.{rest.partition('.')[0]}"
        packages.add(submodule if submodule in LIBRARIES else package)
    return packages
