# SPDX-License-Identifier: Apache-2.0
"""Settings of the live page, token validation, and the location of its data directory."""

from __future__ import annotations

import hashlib
import math
import os
import re
import sys
import tempfile
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from numbers import Real
from pathlib import Path
from typing import Any, Final

from heliograph._util.public_classes import set_module
from heliograph._util.records import FrozenRecord
from heliograph.metrics._aggregate import attached
from heliograph.metrics._shared.directory import check_directory
from heliograph.metrics.errors import DirectoryError
lazy from heliograph.otel._settings.configuration import MULTIPROCESS_DIR_ENV_VAR
lazy from heliograph.otel._settings.variable_parsing import Environment

_TOKEN_VARIABLE: Final = "HELIOGRAPH_PAGE_TOKEN"  # noqa: S105 - the name, not the token
_MIN_TOKEN_LENGTH: Final = 16
# SQLite stores the threshold in nanoseconds, as a 64-bit integer.
_MAX_SLOW_S: Final = 9_000_000_000
_GENERATE_TOKEN_COMMAND: Final = 'python -c "import secrets; print(secrets.token_urlsafe())"'  # noqa: S105


@set_module("heliograph.web")
@dataclass(frozen=True, slots=True, kw_only=True, repr=False, eq=False)
class Page(FrozenRecord):
    """Settings of the live page: access control, storage and filters.

    Without `token` or `authorize`, the page generates a token. It prints that token if standard
    error is a terminal, and otherwise logs the path of its file. With both settings, a request has
    to pass both checks. Access control also covers `metrics` below the page's mount path.

    Attributes:
        token: A secret of at least 16 characters that every client must present.
            Browsers log in once, and scripts send it as a bearer token. Defaults to the environment
            variable `HELIOGRAPH_PAGE_TOKEN`.
        authorize: Called with the ASGI scope or WSGI environ of each request. Access is denied
            unless it returns `True`. Under ASGI, it may be a coroutine function.
        authenticated: Turns the generated token off, so that everyone who can reach the page can
            read it. Your framework's login doesn't cover a mounted application, so only use this
            behind a proxy that authenticates users. `token` and `authorize` override it.
        directory: The directory in which the service's workers store the page's data. Defaults to
            the directory for multiprocess metrics (`otel.configure(multiprocess_dir=...)`), or else
            to one in the system's temporary directory.
        slow: The duration in seconds from which a trace counts as slow. Failed and slow traces are
            retained longer.
        fields: Additional span attributes by which requests can be filtered. Fields set with
            `heliograph.bind` are offered automatically.

    Raises:
        TypeError: A setting has the wrong type, such as a string for `authenticated`.
        ValueError: `token` is too short or contains invalid characters, or `slow` is out of range.
    """

    token: str | None = field(default=None, repr=False)
    authorize: Callable[[Any], bool | Awaitable[bool]] | None = None
    authenticated: bool = False
    directory: str | os.PathLike[str] | None = None
    slow: float = 1.0
    fields: Collection[str] = ()

    def __post_init__(self) -> None:
        _validate_fields(self.fields)
        _validate_slow(self.slow)
        # A string such as "false" is truthy, and would make the page public.
        if self.authenticated not in (True, False, None):
            msg = f"Page: authenticated must be True or False, got {self.authenticated!r}"
            raise TypeError(msg)
        object.__setattr__(self, "fields", tuple(self.fields))  # a page stays hashable
        if self.token is not None:
            _validate_token(self.token, "Page: token")
        authorize: object = self.authorize
        if authorize is not None and not callable(authorize):
            msg = f"Page: authorize must be a function, got {type(authorize).__name__}"
            raise TypeError(msg)

    def named(self) -> Path | None:
        """Return the explicitly configured data directory, or None if there is none."""
        shared = (
            aggregate.workers.directory for aggregate in attached() if aggregate.workers is not None
        )
        directory = (
            self.directory or Environment().text(MULTIPROCESS_DIR_ENV_VAR) or next(shared, None)
        )
        return None if directory is None else Path(directory)

    def place(self) -> Path:
        """Return the data directory, creating it if necessary.

        Raises:
            DirectoryError: The directory is unsafe or can't be shared between workers.
            OSError: The directory can't be created.
        """
        named = self.named()
        # All workers of a service start with the same working directory and environment.
        service = short_hash(os.environ.get("OTEL_SERVICE_NAME", ""))
        default = user_directory() / f"{_directory_prefix(Path.cwd())}{service}"
        if named is None:
            ensure_directory(default.parent)
            return ensure_directory(default)
        directory = ensure_directory(named)
        # `heliograph search` finds the directory by this link.
        with suppress(OSError, DirectoryError):
            ensure_directory(default.parent)
            default.with_name(f"{default.name}-{short_hash(str(directory))}").symlink_to(
                directory.resolve()
            )
        return directory


def resolve_token(page: Page) -> str | None:
    """Return the token from the page's settings or the environment, or None if neither has one.

    Raises:
        ValueError: The environment variable is set to an invalid token. That includes an empty one,
            which usually means that a secret is missing from the deployment.
    """
    token = os.environ.get(_TOKEN_VARIABLE) if page.token is None else page.token
    return None if token is None else _validate_token(token, _TOKEN_VARIABLE)


def _validate_fields(fields: object) -> None:
    is_list = isinstance(fields, Collection) and all(isinstance(name, str) for name in fields)
    if isinstance(fields, str) or not is_list:
        msg = f'Page: fields must be a list of names, such as ["tenant"]; got {fields!r}'
        raise TypeError(msg)


def _validate_slow(slow: object) -> None:
    if not isinstance(slow, Real):
        msg = f"Page: slow must be a number of seconds, got {slow!r}"
        raise TypeError(msg)
    if not math.isfinite(slow) or abs(float(slow)) > _MAX_SLOW_S:
        msg = f"Page: slow must be at most {_MAX_SLOW_S} seconds, got {slow!r}"
        raise ValueError(msg)


def _validate_token(token: object, source: str) -> str:
    """Return the token without surrounding whitespace. Error messages never include it."""
    if not isinstance(token, str):
        msg = f"{source} must be a string, got {type(token).__name__}"
        raise TypeError(msg)
    token = token.strip()  # a secret that was read from a file often ends with a newline
    if len(token) < _MIN_TOKEN_LENGTH or not re.fullmatch(r"[!-~]+", token):
        msg = (
            f"{source} must be at least {_MIN_TOKEN_LENGTH} printable ASCII characters without "
            f"spaces; generate one with: {_GENERATE_TOKEN_COMMAND}"
        )
        raise ValueError(msg)
    return token


def find_data_directories(directory: Path) -> list[Path]:
    """Return the data directories of the services whose working directory is `directory`."""
    candidates = user_directory().glob(f"{_directory_prefix(directory)}*")
    return [path for path in candidates if path.is_dir()]


def _directory_prefix(working_directory: Path) -> str:
    """Return the prefix of data directory names. It differs under pytest, to isolate test data."""
    suffix = ".pytest" if "PYTEST_VERSION" in os.environ else ""
    return f"{short_hash(str(working_directory))}{suffix}-"


def create_temporary_directory() -> tempfile.TemporaryDirectory[str]:
    """Create a temporary data directory, which is discoverable until it is cleaned up.

    Raises:
        DirectoryError: The parent directory is unsafe.
        OSError: The directory can't be created.
    """
    return tempfile.TemporaryDirectory(
        prefix=_directory_prefix(Path.cwd()), dir=ensure_directory(user_directory())
    )


def restore_directory(directory: Path) -> Path:
    """Return a directory from `create_temporary_directory`, recreating it if it has been deleted.

    Raises:
        DirectoryError: The directory is unsafe or can't be created.
    """
    try:
        if not directory.is_dir():
            ensure_directory(directory.parent)
            ensure_directory(directory)
    except OSError as error:
        raise DirectoryError(str(error)) from error
    return directory


def user_directory() -> Path:
    """Return the path of this user's directory within the system's temporary directory."""
    return Path(tempfile.gettempdir()) / f"heliograph-{user_id()}"


def user_id() -> int:
    """Return the effective user ID, or 0 on Windows."""
    if sys.platform == "win32":
        return 0
    return os.geteuid()


def short_hash(text: str) -> str:
    """Return a digest for use in a file name."""
    return hashlib.sha256(text.encode()).hexdigest()[:12]


def ensure_directory(directory: Path) -> Path:
    """Create a private directory if necessary. Raise `DirectoryError` if it is unsafe."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    check_directory(directory)
    return directory
