# SPDX-License-Identifier: Apache-2.0
"""Find the Erlang cookie, the shared secret that grants full control of a cluster's nodes."""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path
from typing import Final

from heliograph._util.environment_variables import warn_misnamed_variables
from heliograph.beam.errors import CookieError

__all__ = ["VARIABLE", "Cookie", "find_cookie"]

VARIABLE: Final = "HELIOGRAPH_BEAM_COOKIE"
"""The environment variable that may hold the cookie."""

_MAX_LENGTH: Final = 255  # a cookie is an atom, which has at most 255 characters


class Cookie:
    """A cookie that is redacted in reprs, and therefore in logs and tracebacks.

    Raises:
        CookieError: The cookie is empty or too long.
    """

    __slots__ = ("_encoding", "_text")

    def __init__(self, text: str, source: str = "the cookie", encoding: str = "utf-8") -> None:
        if not 1 <= len(text) <= _MAX_LENGTH:
            raise CookieError(f"{source} must have 1 to {_MAX_LENGTH} characters, not {len(text)}")
        self._text = text
        self._encoding = encoding

    def __repr__(self) -> str:
        return "Cookie(...)"

    def reveal(self) -> bytes:
        """Return the secret. Only the handshake should call this."""
        return self._text.encode(self._encoding)

    def in_latin1(self) -> Cookie | None:
        """Return the cookie in Latin-1, or None if that is impossible or makes no difference.

        Erlang hashes one byte per character. In a UTF-8 locale, `-setcookie sécret` therefore
        yields Latin-1. In the C locale, each byte of the UTF-8 argument counts as a character.
        """
        if self._text.isascii() or max(self._text) > "\xff":
            return None
        return Cookie(self._text, encoding="latin-1")


def find_cookie(file: str | os.PathLike[str] | None = None) -> Cookie:
    """Read the cookie from `file`, else from HELIOGRAPH_BEAM_COOKIE, else from Erlang's default.

    Raises:
        CookieError: No valid cookie was found, or other users can access the file.
    """
    text = os.environ.get(VARIABLE)
    if file is None and text is not None:
        return Cookie(text, VARIABLE)
    if file is None:
        warn_misnamed_variables()
    path = _default_cookie_file() if file is None else Path(file)
    try:
        with path.open("rb") as opened:
            mode = os.fstat(opened.fileno()).st_mode
            raw = opened.read(4 * _MAX_LENGTH + 2)
    except OSError as error:
        reason = error.strerror or str(error)
        fix = "" if file is not None else f"; specify a cookie file or set {VARIABLE}"
        raise CookieError(f"cannot read the cookie file {path}: {reason}{fix}") from None
    # `mix release` creates a world-readable cookie file, and the release relies on that mode.
    is_release_cookie = path.absolute().parts[-2:] == ("releases", "COOKIE")
    # Windows uses access control lists, and reports every file as readable by everyone.
    is_shared = sys.platform != "win32" and mode & (stat.S_IRWXG | stat.S_IRWXO)
    if is_shared and not is_release_cookie:
        raise CookieError(
            f"other users can read or write the cookie file {path}: run chmod 600 {path}"
        )
    try:
        # Spaces are part of a cookie, but line endings are not.
        return Cookie(raw.decode().strip("\r\n"), f"the cookie in {path}")
    except UnicodeDecodeError:
        raise CookieError(f"the cookie file {path} is not valid UTF-8") from None


def _default_cookie_file() -> Path:
    """Return Erlang's cookie file: in the home directory, else in the user's config directory."""
    home_cookie_path = Path("~/.erlang.cookie").expanduser()
    config_dir = os.environ.get("XDG_CONFIG_HOME") or "~/.config"
    if sys.platform == "darwin":
        config_dir = "~/Library/Application Support"
    in_config_dir = Path(config_dir, "erlang", ".erlang.cookie").expanduser()
    return (
        in_config_dir
        if in_config_dir.exists() and not home_cookie_path.exists()
        else home_cookie_path
    )
