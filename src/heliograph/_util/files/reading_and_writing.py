# SPDX-License-Identifier: Apache-2.0
"""Read and write files within limits; detect UTF-8 and UTF-16; parse TOML and JSON."""

from __future__ import annotations

import errno
import json
import os
import shutil
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

MAX_BYTES: Final = 4 * 1024 * 1024
"""Largest file that is read, unless its format has another limit.

The largest known catalog has a hundredth of it.
"""

MAX_DEPTH: Final = 64
"""Deepest nesting. Our choice: the formats need 6 levels."""

# Byte-order marks that editors and shells of Windows write. PowerShell's `>` writes UTF-16.
_MARKS: Final = ((b"\xef\xbb\xbf", "utf-8"), (b"\xff\xfe", "utf-16-le"), (b"\xfe\xff", "utf-16-be"))


# The folder takes no other file, as where a single file is mounted into a container. That file can
# only be written in place.
_FIXED_FOLDER: Final = {errno.EACCES, errno.EBUSY, errno.EPERM, errno.EROFS}


def read_bytes(path: str | os.PathLike[str], most: int = MAX_BYTES) -> bytes:
    """Return the content of a file. A larger one than `most` bytes is a ValueError."""
    try:
        file = Path(path).open("rb")  # noqa: SIM115 - closed below; only opening may fail so
    except ValueError as error:
        raise OSError(errno.EINVAL, str(error)) from None
    with file:
        # Read one byte more than allowed. A size from `stat` may change, and a device has none.
        raw = file.read(most + 1)
    if len(raw) > most:
        raise ValueError(f"larger than the {most // 1024**2} MiB that are read")
    return raw


def write_bytes(path: str | os.PathLike[str], content: bytes) -> None:
    """Replace a file by one with this content; readers find the old content or the new one.

    If the disk is full, the older file stays whole. The content is flushed to the disk before the
    file is renamed. Otherwise the file could be empty after a power failure. A symbolic link is
    followed, not replaced: it may lead out of a container.

    Raises:
        OSError: The file cannot be written. The error names it.
    """
    target = Path(os.path.realpath(path))
    try:
        try:
            if Path(path).exists() and not target.is_file():  # such as a pipe, or /dev/stdout
                Path(path).write_bytes(content)
            else:
                _replace(target, content)
        except OSError as error:
            if error.errno not in _FIXED_FOLDER or not target.is_file():
                raise
            target.write_bytes(content)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None


def _replace(target: Path, content: bytes) -> None:
    new = target.with_name(f"{target.name}.new")
    try:
        with new.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        with suppress(FileNotFoundError):
            shutil.copymode(target, new)
        new.replace(target)
    finally:
        new.unlink(missing_ok=True)
    with suppress(OSError):  # some file systems, and Windows, cannot flush a folder
        folder = os.open(target.parent, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)


def decoded(raw: bytes) -> str:
    """Return the text of a file: UTF-8, or what its byte-order mark says; the mark is taken off.

    UTF-16 without a mark is known by the NUL in its first character. The `object` of a
    UnicodeDecodeError is the content without the mark.
    """
    for mark, encoding in _MARKS:
        if raw.startswith(mark):
            return raw[len(mark) :].decode(encoding)
    if len(raw) % 2 == 0 and raw[:2].count(0) == 1:
        return raw.decode("utf-16-be" if raw[0] == 0 else "utf-16-le")
    return raw.decode()


def parse_toml(raw: bytes) -> dict[str, Any]:
    """Return what a TOML file holds; a ValueError says why it holds none."""
    import tomllib

    try:
        found = tomllib.loads(decoded(raw))
    except RecursionError:
        raise _too_deep() from None
    _check_depth(found)
    return found


def parse_json(raw: bytes | str) -> Any:
    """Return what a JSON file holds; a ValueError says why it holds none.

    No key of an object may stand there twice.
    """
    text = raw if isinstance(raw, str) else decoded(raw)
    try:
        found = json.loads(text, object_pairs_hook=_object)
    except RecursionError:
        raise _too_deep() from None
    _check_depth(found)
    return found


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        ((twice, _),) = Counter(key for key, _ in pairs).most_common(1)
        raise ValueError(f"key {twice[:60]!r} is repeated in an object")
    return found


def _check_depth(found: Any) -> None:
    if not isinstance(found, dict | list):
        return
    level = [found]
    for _ in range(MAX_DEPTH):
        level = [
            inner
            for each in level
            for inner in (each.values() if isinstance(each, dict) else each)
            if isinstance(inner, dict | list)
        ]
        if not level:
            return
    raise _too_deep()


def _too_deep() -> ValueError:
    return ValueError(f"nested deeper than {MAX_DEPTH} levels; flatten it")
