# SPDX-License-Identifier: Apache-2.0
"""The directory for multiprocess metrics: its validation, its owner and the locks on its slots."""

from __future__ import annotations

import errno
import json
import os
import struct
import sys
import time
import uuid
from _thread import RLock
from contextlib import suppress
from pathlib import Path
from typing import Final

from heliograph.metrics.errors import DirectoryError

if sys.platform != "win32":  # `open_directory` raises an error on Windows
    import fcntl

from heliograph._util.files.filesystems import REMOTE, filesystem, overwrites_in_place
from heliograph._util.files.reading_and_writing import write_bytes
from heliograph._util.forks.locks import hold_during_fork

FORMAT_VERSION: Final = 1
"""The version of the file format. Increment it whenever the files' contents change."""
STREAM_FILE: Final = "stream.json"
"""The record of `ExportStream`. Directories of 0.10.0 and earlier lack it."""
UNSENT_FILE: Final = "stream.unsent"
"""An empty file that exists from each collection of the stream until its delivery."""
ZEROS_FILE: Final = "stream.zeros"
"""An empty file. Totals that started after its modification time still need their zeros."""
# Offsets in the `locks` file, beyond those of the slots.
EXPORTER_LOCK: Final = 1 << 20
"""Held by the worker that exports on behalf of all."""
EXPORT_TURN_LOCK: Final = EXPORTER_LOCK + 2
"""Held during an export, so that exports don't overlap."""
PORT_LOCKS: Final = 2 << 20
"""Plus a port number: held by the worker that serves the totals on that port."""
_SERVICE_FILE_LOCK: Final = EXPORTER_LOCK + 1
_UNKNOWN_SERVICE: Final = "unknown_service"
"""The prefix of OpenTelemetry's default service name."""
_TOUCH_INTERVAL_S: Final = 3600
_DISK_FULL_ERRNOS: Final = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
# The layout of `struct flock`, which F_GETLK reads and fills in. It differs between Linux and BSD.
_LINUX_FLOCK_FIELDS: Final = ("type", "whence", "start", "length", "process")
_FLOCK_FORMAT, _FLOCK_FIELDS = (
    ("hhqqi", _LINUX_FLOCK_FIELDS)
    if sys.platform == "linux"
    else ("qqihh", ("start", "length", "process", "type", "whence"))
)


class SharedDirectory:
    """Manages the slot locks, which the kernel releases however their process exits.

    They are POSIX record locks, so a forked child does not inherit them. Closing any descriptor of
    the file releases all of a process's locks, so each directory is opened once and stays open.

    `instance` is the service instance ID, which all workers share.
    """

    def __init__(self, path: Path, file: int, instance: str) -> None:
        self.path: Path = path
        self.instance: str = instance
        self._file = file
        self._identity = _get_file_identity(path / "locks")
        self._reset()

    def _reset(self) -> None:
        self._process = os.getpid()
        self._held: set[int] = set()
        self._lock = RLock()

    def exists(self) -> bool:
        try:
            return _get_file_identity(self.path / "locks") == self._identity
        except FileNotFoundError:
            return False
        except OSError:  # for example, revoked permissions; the open files still work
            return True

    def keep_fresh(self) -> None:
        """Update the files' timestamps, so that a cleaner such as systemd-tmpfiles keeps them.

        A cleaner would delete `locks` first, because nothing reads or writes it. The workers would
        then consider the directory lost, and add their totals to the remaining files again.
        """
        with suppress(OSError):  # the next collection reports an unusable directory
            if time.time() - os.fstat(self._file).st_mtime > _TOUCH_INTERVAL_S:
                for pattern in ("*.cells", "*.series", "service.json", "locks"):
                    for file in self.path.glob(pattern):
                        os.utime(file)

    def take(self, slot: int) -> bool:
        """Lock a slot; return whether it was free."""
        if self._process != os.getpid():  # pragma: no cover - a child reports no coverage
            self._reset()
        with self._lock:  # the kernel would grant the same lock to one process twice
            if slot in self._held or not _lock(self._file, slot):
                return False
            self._held.add(slot)
            return True

    def leave(self, slot: int) -> None:
        if self._process == os.getpid() and slot in self._held:
            fcntl.lockf(self._file, fcntl.LOCK_UN, 1, slot)
            self._held.discard(slot)

    def is_taken(self, slot: int) -> bool:
        return self.owner(slot) is not None

    def owner(self, slot: int) -> int | None:
        """Return the PID that holds a slot's lock, 0 if in another PID namespace, or else None."""
        if self._process == os.getpid() and slot in self._held:
            return self._process
        query = {"type": fcntl.F_WRLCK, "start": slot, "length": 1}
        packed = struct.pack(_FLOCK_FORMAT, *(query.get(name, 0) for name in _FLOCK_FIELDS))
        fields = struct.unpack(_FLOCK_FORMAT, fcntl.fcntl(self._file, fcntl.F_GETLK, packed))
        lock = dict(zip(_FLOCK_FIELDS, fields, strict=True))
        return None if lock["type"] == fcntl.F_UNLCK else max(0, lock["process"])

    def take_export(self) -> bool:
        """Try to become the exporting worker; return whether this process has that role."""
        return self.take(EXPORTER_LOCK) or EXPORTER_LOCK in self._held


def _lock(file: int, offset: int) -> bool:
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
    except BlockingIOError, PermissionError:  # the error depends on the platform
        return False
    return True


_directories: Final[dict[tuple[int, int], SharedDirectory]] = {}
_open_lock: Final = RLock()
hold_during_fork("folders", lambda: (_open_lock,))


def open_directory(path: Path, service: str) -> SharedDirectory:
    """Open a service's directory, creating it if necessary.

    Raises:
        DirectoryError: The directory can't be shared.
    """
    if sys.platform == "win32":
        raise DirectoryError("multiprocess metrics need POSIX file locks, which Windows lacks")
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        check_directory(path)
        if not overwrites_in_place(path):
            raise DirectoryError(
                f"{path} is on {filesystem(path)}, where a full disk would crash the workers; "
                "use an in-memory directory, for example in /run or /dev/shm"
            )
        with _open_lock:
            return _open(path, service)
    except OSError as failure:
        raise DirectoryError(describe_error(path, failure)) from failure


def describe_error(path: Path, failure: OSError) -> str:
    """Describe an error in accessing the directory, and how to fix it."""
    if failure.errno is None:  # one of our own errors, which already includes the fix
        return str(failure)
    fix = (
        "free some space, or use a directory on another disk"
        if failure.errno in _DISK_FULL_ERRNOS
        else "use a directory that the service's user can write to"
    )
    return f"{path}: {failure.strerror}; {fix}"


def check_directory(path: Path) -> None:
    """Verify that workers can share the directory, and that other users can't write to it."""
    if sys.platform == "win32":
        return  # POSIX ownership and permissions don't apply
    status = path.stat()
    if status.st_mode & 0o002:
        raise DirectoryError(f"every user can write to {path}; use a subdirectory of it")
    if status.st_uid != os.geteuid():
        raise DirectoryError(_describe_wrong_owner(path, status.st_uid, os.geteuid()))
    kind = filesystem(path)
    if REMOTE.fullmatch(kind):
        raise DirectoryError(
            f"{path} is on a network file system ({kind}), where locks and memory maps are "
            "unreliable; use a local directory, for example in /run or /dev/shm"
        )


def _describe_wrong_owner(path: Path, owner: int, user: int) -> str:
    """Describe the problem with another user's directory, and how to fix it."""
    fix = "use a directory that this user owns"
    if owner == 0:  # the server started as root, and recorded a metric before forking its workers
        fix = f"stop the service, delete it and run: install -d -m 700 -o {user} {path}"
    return f"{path} belongs to user {owner}, but this process runs as user {user}; {fix}"


def _open(path: Path, service: str) -> SharedDirectory:
    locks = path / "locks"
    directory = _directories.get(_get_file_identity(locks)) if locks.exists() else None
    if directory is None:
        file = os.open(locks, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        directory = SharedDirectory(path, file, "")
        _directories[_get_file_identity(locks)] = directory
    fcntl.lockf(directory._file, fcntl.LOCK_EX, 1, _SERVICE_FILE_LOCK)
    try:
        directory.instance = _load_instance_id(path / "service.json", service)
    finally:
        fcntl.lockf(directory._file, fcntl.LOCK_UN, 1, _SERVICE_FILE_LOCK)
    return directory


def _get_file_identity(file: Path) -> tuple[int, int]:
    status = file.stat()
    return status.st_dev, status.st_ino


def write_stream_file(directory: Path, contents: str) -> None:
    """Replace the stream file. It contains tag values, so it is as private as the slots."""
    file = directory / STREAM_FILE
    if not file.exists():  # touching an expired stream would revive it if the write then failed
        file.touch(0o600)
    write_bytes(file, contents.encode())


def _load_instance_id(file: Path, service: str) -> str:
    """Return the service instance ID from `service.json`, creating the file if necessary."""
    # Earlier versions left an empty file if the disk was full.
    written = file.read_text("utf-8") if file.exists() else ""
    if not written:
        instance = str(uuid.uuid4())
        contents = {"format": FORMAT_VERSION, "service": service, "instance": instance}
        write_stream_file(file.parent, "{}")  # nothing has been exported yet
        write_bytes(file, json.dumps(contents).encode())
        return instance
    try:
        stored = json.loads(written)
        version = stored["format"]
        owner = stored["service"]
        instance = str(stored["instance"])
    except (ValueError, KeyError, TypeError) as failure:
        # The directory may hold an application's files, so don't suggest deleting it.
        raise DirectoryError(
            f"{file} is corrupt or belongs to another application; use a new, empty directory"
        ) from failure
    if version != FORMAT_VERSION:
        raise DirectoryError(
            f"another version of heliograph uses {file.parent}; use another directory, or stop the "
            "service and delete this one"
        )
    if owner.startswith(_UNKNOWN_SERVICE) and not service.startswith(_UNKNOWN_SERVICE):
        # `opentelemetry-instrument` may open the directory before the application sets its name.
        write_bytes(file, json.dumps({**stored, "service": service}).encode())
    elif owner != service:
        fix = "use a separate directory for each service"
        if service.startswith(_UNKNOWN_SERVICE):
            fix = "set OTEL_SERVICE_NAME, which also applies before the application calls configure"
        raise DirectoryError(
            f"{file.parent} belongs to the service {owner!r}, not {service!r}; {fix}"
        )
    return instance
