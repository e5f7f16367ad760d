# SPDX-License-Identifier: Apache-2.0
"""The folder that the workers of a service share: whose it is, and which worker has which slot."""

from __future__ import annotations

import errno
import json
import os
import struct
import sys
import threading
import uuid
from pathlib import Path
from typing import Final

if sys.platform != "win32":  # where `open_folder` refuses
    import fcntl

from heliograph._util.files.filesystems import REMOTE, filesystem, keeps_room
from heliograph._util.files.reading_and_writing import write_bytes
from heliograph._util.forks.locks import hold

FORMAT: Final = 1
"""Raised with each change of what the files hold."""
# Bytes of the file `locks` beyond those of the slots.
EXPORTER: Final = 1 << 20
"""The lock of the worker that exports for all."""
TURN: Final = EXPORTER + 2
"""The lock of the worker that exports now."""
_SERVICE: Final = EXPORTER + 1
_UNNAMED: Final = "unknown_service"
"""How OpenTelemetry's names begin for services that have none."""
_FULL: Final = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}
# The fields of `struct flock`, which F_GETLK reads and fills in, as Linux and BSD have them.
_FIELDS: Final = ("type", "whence", "start", "length", "process")
_FLOCK, _ORDER = (
    ("hhqqi", _FIELDS)
    if sys.platform == "linux"
    else ("qqihh", ("start", "length", "process", "type", "whence"))
)


class FolderError(Exception):
    """The folder can't be shared; the message names it, the problem and the fix."""


class Folder:
    """Locks on slots. The kernel frees them when their process ends, whatever ends it.

    They are POSIX locks, which the child of a fork does not inherit. A process loses all of them
    when it closes the file, so there is one open file for each folder, and it stays open.

    `instance` is the service's identity, the same for all its workers.
    """

    def __init__(self, path: Path, file: int, instance: str) -> None:
        self.path: Path = path
        self.instance: str = instance
        self._file = file
        self._identity = _identity(path / "locks")
        self._begin()

    def _begin(self) -> None:
        self._process = os.getpid()
        self._held: set[int] = set()
        self._lock = threading.RLock()

    def exists(self) -> bool:
        try:
            return _identity(self.path / "locks") == self._identity
        except FileNotFoundError:
            return False
        except OSError:  # such as rights that were taken away: what is open goes on
            return True

    def take(self, slot: int) -> bool:
        """Lock a slot; return whether it was free."""
        if self._process != os.getpid():  # pragma: no cover - a child reports no coverage
            self._begin()
        with self._lock:  # the kernel would give one process the same lock twice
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
        """Return the process that has locked a slot: 0 if it is of another container."""
        if self._process == os.getpid() and slot in self._held:
            return self._process
        asked = {"type": fcntl.F_WRLCK, "start": slot, "length": 1}
        packed = struct.pack(_FLOCK, *(asked.get(name, 0) for name in _ORDER))
        found = struct.unpack(_FLOCK, fcntl.fcntl(self._file, fcntl.F_GETLK, packed))
        lock = dict(zip(_ORDER, found, strict=True))
        return None if lock["type"] == fcntl.F_UNLCK else max(0, lock["process"])

    def take_export(self) -> bool:
        """Become the worker that exports for all; return whether this process is it."""
        return self.take(EXPORTER) or EXPORTER in self._held


def _lock(file: int, place: int) -> bool:
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, place)
    except (BlockingIOError, PermissionError):  # systems differ in what they say
        return False
    return True


_folders: Final[dict[tuple[int, int], Folder]] = {}
_opening: Final = threading.RLock()
hold("folders", lambda: (_opening,))


def open_folder(path: Path, service: str) -> Folder:
    """Open the folder of a service; it is made if it is missing.

    One that can't be shared raises a `FolderError`.
    """
    if sys.platform == "win32":
        raise FolderError("Windows has no locks that workers could share a folder by")
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        check_folder(path)
        if not keeps_room(path):
            raise FolderError(
                f"{path} is on {filesystem(path)}, where a full disk would end the workers; "
                "name a folder in memory, such as one in /run or /dev/shm"
            )
        with _opening:
            return _open(path, service)
    except OSError as failure:
        raise FolderError(explained(path, failure)) from failure


def explained(path: Path, failure: OSError) -> str:
    """Return what is wrong with a folder, and how to fix it."""
    if failure.errno is None:  # it says both
        return str(failure)
    fix = (
        "free some room, or name a folder on another disk"
        if failure.errno in _FULL
        else "name a folder that the service's user can write to"
    )
    return f"{path}: {failure.strerror}; {fix}"


def check_folder(path: Path) -> None:
    """Make sure that workers can share a folder, and that others can't write to it."""
    if sys.platform == "win32":
        return  # what a user has is that user's alone there
    found = path.stat()
    if found.st_uid != os.geteuid():
        raise FolderError(_foreign(path, found.st_uid, os.geteuid()))
    if found.st_mode & 0o002:
        raise FolderError(f"every user can write to {path}; name a folder inside it")
    kind = filesystem(path)
    if REMOTE.fullmatch(kind):
        raise FolderError(
            f"{path} is on a network file system ({kind}), whose locks and maps workers can't "
            "rely on; name a local folder, such as one in /run or /dev/shm"
        )


def _foreign(path: Path, owner: int, own: int) -> str:
    """Return what is wrong with a folder of another user, and how to fix it."""
    fix = "name a folder of its own user"
    if owner == 0:  # root has started the server, and something was counted before the workers were
        fix = f"stop the service, delete it and run: install -d -m 700 -o {own} {path}"
    return f"{path} belongs to user {owner}, and this process is of user {own}; {fix}"


def _open(path: Path, service: str) -> Folder:
    locks = path / "locks"
    known = _folders.get(_identity(locks)) if locks.exists() else None
    if known is None:
        file = os.open(locks, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        known = Folder(path, file, "")
        _folders[_identity(locks)] = known
    fcntl.lockf(known._file, fcntl.LOCK_EX, 1, _SERVICE)
    try:
        known.instance = _instance(path / "service.json", service)
    finally:
        fcntl.lockf(known._file, fcntl.LOCK_UN, 1, _SERVICE)
    return known


def _identity(file: Path) -> tuple[int, int]:
    found = file.stat()
    return found.st_dev, found.st_ino


def _instance(file: Path, service: str) -> str:
    """Return the identity of the service, from the file that says whose folder it is."""
    # Earlier versions left an empty file if the disk was full.
    written = file.read_text("utf-8") if file.exists() else ""
    if not written:
        instance = str(uuid.uuid4())
        begun = {"format": FORMAT, "service": service, "instance": instance}
        write_bytes(file, json.dumps(begun).encode())
        return instance
    try:
        found = json.loads(written)
        form, owner, instance = found["format"], found["service"], str(found["instance"])
    except (ValueError, KeyError, TypeError) as failure:
        raise FolderError(
            f"{file} is damaged; stop the service, delete {file.parent} and start it again"
        ) from failure
    if form != FORMAT:
        raise FolderError(
            f"another version of heliograph uses {file.parent}; name another folder, or stop the "
            "service and delete this one"
        )
    if owner.startswith(_UNNAMED) and not service.startswith(_UNNAMED):
        # Such as what `opentelemetry-instrument` turns on before the program says its name.
        write_bytes(file, json.dumps({**found, "service": service}).encode())
    elif owner != service:
        raise FolderError(
            f"{file.parent} belongs to the service {owner!r}, and this is {service!r}; give each "
            "service a folder of its own"
        )
    return instance
