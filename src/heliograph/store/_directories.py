# SPDX-License-Identifier: Apache-2.0
"""The disk buffer's directories: each process claims its own subdirectories with a file lock."""

from __future__ import annotations

import errno
import fcntl
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from heliograph._util.loss_logger import LossLogger
from heliograph.store._clock_correction import uptime

MEMORY_LINK_NAME: Final = "memory"
"""The name of the symlink in the disk directory that points to the in-memory directory."""
BRIDGE_PREFIX: Final = "bridge-"
"""The prefix of the nested buffers of bridges that export to other destinations."""
_LOCK_FILE: Final = "lock"
# An arbitrary limit on the number of processes that share a directory.
_MAX_PROCESSES: Final = 10_000
_SHM_PATH: Final = "/dev/shm"  # noqa: S108 - all users share it, so the owner is checked
# Docker and Podman create these files in their containers.
_CONTAINER_MARKERS: Final = ("/.dockerenv", "/run/.containerenv")
# Linux gives the host's PID namespace this fixed inode number. Containers have different ones.
_PID_NAMESPACE_PATH: Final = "/proc/self/ns/pid"
_HOST_PID_NAMESPACE_INODE: Final = 0xEFFFFFFC
# This directory exists if the machine was booted with systemd.
_SYSTEMD_MARKER: Final = "/run/systemd/system"
# Regular users and systemd's dynamic users have at least this UID.
_MIN_REGULAR_UID: Final = 1000

_loss_log: Final = LossLogger("heliograph.store")


class Claim:
    """The subdirectories that one process has locked: one on disk, and usually one in memory.

    `number` is their name within the shared directories. `errors` has the reason for each directory
    that could not be locked.
    """

    def __init__(
        self,
        number: int,
        directories: Sequence[Path],
        locks: Sequence[int],
        errors: Sequence[OSError] = (),
    ) -> None:
        self.number: int = number
        self.directories: tuple[Path, ...] = tuple(directories)
        self.errors: tuple[OSError, ...] = tuple(errors)
        self._locks = dict(zip(directories, locks, strict=True))

    def add(self, other: Claim) -> None:
        """Take over the directories and the number of another claim."""
        self.number = other.number
        self.directories += other.directories
        self._locks |= other._locks

    def drop(self, directory: Path) -> None:
        """Give up a directory that has been deleted or is no longer accessible."""
        self.directories = tuple(path for path in self.directories if path != directory)
        with suppress(KeyError, OSError):
            os.close(self._locks.pop(directory))

    def end(self) -> None:
        """Remove the empty directories and release the locks."""
        for directory in self.directories:
            with suppress(OSError):
                if [path.name for path in directory.iterdir()] == [_LOCK_FILE]:
                    (directory / _LOCK_FILE).unlink()
                    directory.rmdir()
        self.release()

    def release(self) -> None:
        """Close the lock files. In a forked child, this does not affect the parent's locks."""
        locks, self._locks = self._locks, {}
        for lock in locks.values():
            with suppress(OSError):
                os.close(lock)


def _lock(directory: Path, *, create: bool) -> int | None:
    """Lock a directory and return the lock's descriptor, or None if another process holds it."""
    while True:
        if create:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        try:
            lock = os.open(directory / _LOCK_FILE, flags, 0o600)
        except OSError as failure:
            if failure.errno != errno.EROFS:
                raise
            # The data on a disk that has become read-only can still be sent.
            lock = os.open(directory / _LOCK_FILE, os.O_RDONLY | os.O_CLOEXEC)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if os.path.samestat(os.fstat(lock), (directory / _LOCK_FILE).stat()):
                return lock
        except BlockingIOError:
            os.close(lock)
            return None
        except FileNotFoundError:
            pass
        except OSError:
            os.close(lock)
            raise
        os.close(lock)  # the previous owner removed the lock file in the meantime


def _claim(number: int, shared: Sequence[Path], *, create: bool) -> Claim | None:
    directories: list[Path] = []
    locks: list[int] = []
    errors: list[OSError] = []
    for root in shared:
        directory = root / str(number)
        try:
            lock = _lock(directory, create=create)
        except OSError as failure:
            errors.append(failure)
            continue
        if lock is None:
            Claim(number, directories, locks).release()
            return None
        directories.append(directory)
        locks.append(lock)
    return Claim(number, directories, locks, errors)


def _is_restricted(lock: Path) -> bool:
    """Return whether a denied lock file is an exception, so that another number may work.

    If a security policy forbids creating files, each attempt would only leave a directory behind.
    """
    return os.path.lexists(lock) or not os.access(lock.parent, os.W_OK | os.X_OK)


def _find_foreign_directory(attempt: Claim) -> Path | None:
    """Return a subdirectory that exists, but that this user isn't permitted to lock."""
    for error in attempt.errors:
        if isinstance(error, PermissionError) and error.filename is not None:
            path = Path(error.filename)
            if path.name == _LOCK_FILE and _is_restricted(path):
                return path.parent
    return None


def claim(
    shared: Sequence[Path],
    first_number: int = 1,
    should_skip: Callable[[Path], bool] = lambda _: False,
) -> Claim:
    """Claim the lowest-numbered subdirectories that no running process has locked.

    After a restart, these are the previous process's, including its pending data. Shared
    directories that can't be used are skipped, as are the subdirectories of other users and those
    for which `should_skip` returns true.
    """
    for number in range(first_number, _MAX_PROCESSES):
        new_claim = _claim(number, shared, create=True)
        if new_claim is None:
            continue
        foreign = _find_foreign_directory(new_claim)
        if foreign is not None:
            _loss_log.warning(
                "%s is skipped: permission denied. Only its owner can send it.", foreign
            )
        elif not any(map(should_skip, new_claim.directories)):
            return new_claim
        new_claim.end()
    raise OSError(
        f"{_MAX_PROCESSES - 1} processes use {shared[0]}; give this one its own directory"
    )


def subdirectory_numbers(shared: Sequence[Path]) -> list[int]:
    """Return the numbers of all existing per-process subdirectories."""
    numbers: set[int] = set()
    for root in shared:
        with suppress(OSError):
            numbers |= {int(entry.name) for entry in root.iterdir() if entry.name.isdecimal()}
    return sorted(numbers)


def is_locked(shared: Sequence[Path], number: int) -> bool:
    """Return whether a running process has locked the subdirectories with this number."""
    for root in shared:
        with suppress(OSError), (root / str(number) / _LOCK_FILE).open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
    return False


def claim_orphaned(shared: Sequence[Path], numbers: Sequence[int]) -> Iterator[Claim]:
    """Claim and yield the directories of exited processes. The caller must release each claim."""
    for number in numbers:
        with suppress(OSError):
            orphan = _claim(number, shared, create=False)
            if orphan is not None:
                yield orphan


def staging_directory(directory: Path, chosen: str | os.PathLike[str] | None) -> Path:
    """Return the shared in-memory directory that belongs to a disk buffer.

    It has to outlive the process. If no in-memory location does, a subdirectory of `directory` is
    used. The name includes the UID, because all users share `/dev/shm`.
    """
    _, name = _owner_and_name(directory)
    if chosen is not None:
        return Path(chosen).absolute() / name
    deleted = _find_deleted_target(directory / MEMORY_LINK_NAME)
    if deleted is not None:
        text = "%s was deleted and may have held unsaved data. Data is now staged in %s."
        _loss_log.warning(text, deleted, directory)
        return directory / "journal"
    for root in _persistent_memory_directories():
        path = Path(root) / name
        if os.access(root, os.W_OK | os.X_OK) and create_staging_directory(path, directory):
            return path
    return directory / "journal"


def create_staging_directory(path: Path, directory: Path) -> bool:
    """Create a buffer's directory in a shared location, and return whether it is safe to use."""
    user, _ = _owner_and_name(directory)
    with suppress(OSError):
        path.mkdir(mode=0o700)
    return _is_safe(path, user)


def existing_staging_directories(directory: Path) -> list[Path]:
    """Return all of a disk buffer's staging directories, including those of earlier processes."""
    user, name = _owner_and_name(directory)
    candidates = (*_systemd_runtime_directory(), _SHM_PATH, os.environ.get("XDG_RUNTIME_DIR", ""))
    paths = [Path(root) / name for root in candidates if root]
    with suppress(OSError):
        paths.append((directory / MEMORY_LINK_NAME).readlink())
    safe = [path for path in dict.fromkeys(paths) if _is_safe(path, user)]
    # This one is as trustworthy as the buffer around it, even if the umask lets a group write.
    journal = directory / "journal"
    return [journal, *safe] if os.path.isdir(journal) else safe  # noqa: PTH112 - never raises


def _owner_and_name(directory: Path) -> tuple[int, str]:
    try:
        user = directory.stat().st_uid
    except OSError:
        user = os.getuid()
    path = sha256(os.fsencode(os.path.realpath(directory))).hexdigest()
    return user, f"heliograph-{user}-{path[:16]}"


def _systemd_runtime_directory() -> list[str]:
    """Return the service's systemd runtime directory, as a list with at most one item."""
    return [path for path in os.environ.get("RUNTIME_DIRECTORY", "").split(":")[:1] if path]


def _persistent_memory_directories() -> list[str]:
    """Return the in-memory directories that outlive this process."""
    in_container = "KUBERNETES_SERVICE_HOST" in os.environ or any(
        map(os.path.exists, _CONTAINER_MARKERS)
    )
    with suppress(OSError):
        in_container = (
            in_container or Path(_PID_NAMESPACE_PATH).stat().st_ino != _HOST_PID_NAMESPACE_INODE
        )
    # systemd deletes a dynamic user's shared memory when the service stops, and a regular user's
    # when their last session ends.
    cleaned = os.getuid() >= _MIN_REGULAR_UID and Path(_SYSTEMD_MARKER).exists()
    if in_container or cleaned:
        return _systemd_runtime_directory()
    return [
        *_systemd_runtime_directory(),
        _SHM_PATH,
        *filter(None, [os.environ.get("XDG_RUNTIME_DIR")]),
    ]


def _find_deleted_target(link: Path) -> Path | None:
    """Return a killed process's in-memory directory if it was deleted along with the process.

    That happens, for example, in a systemd service without `RuntimeDirectoryPreserve`.
    """
    try:
        created_at = link.lstat().st_mtime
        target = link.readlink()
    except OSError:
        return None
    is_from_earlier_boot = created_at < time.time() - uptime()
    return None if target.exists() or is_from_earlier_boot else target


def _is_safe(path: Path, user: int) -> bool:
    """Return whether we control a directory. In `/dev/shm`, any user could have created it."""
    try:
        status = path.lstat()
    except OSError:
        return False
    return status.st_uid in {user, os.getuid()} and not status.st_mode & 0o022 and path.is_dir()
