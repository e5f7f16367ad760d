# SPDX-License-Identifier: Apache-2.0
"""Detect the file system type of a path, and whether it is safe for memory-mapped files."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mountinfo")
REMOTE: Final = re.compile(
    r"nfs4?|cifs|smb.*|9p|afs|ceph|lustre|beegfs|gpfs|glusterfs|fuse\.(sshfs|glusterfs|s3fs|ceph.*)"
)
"""Network file systems, on which file locks and memory maps are unreliable."""
_COPY_ON_WRITE: Final = {"bcachefs", "btrfs", "nilfs2"}


def filesystem(path: Path) -> str:
    """Return the type of the file system that contains a path, or "" if it is unknown."""
    try:
        lines = MOUNTS.read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        return ""
    real = Path(os.path.realpath(path))
    nearest_mount = ""
    filesystem_type = ""
    for line in lines:  # the format is described in proc_pid_mountinfo(5)
        mount_fields, _, filesystem_fields = line.partition(" - ")
        escaped_mount = mount_fields.split()[4]
        mount = re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), escaped_mount)
        # Of two mounts at the same path, the later one shadows the earlier one.
        if real.is_relative_to(mount) and len(mount) >= len(nearest_mount):
            nearest_mount = mount
            filesystem_type = filesystem_fields.split()[0]
    return filesystem_type


def overwrites_in_place(path: Path) -> bool:
    """Return whether a memory-mapped file can still be modified when the disk is full.

    Copy-on-write file systems allocate new blocks for every change. If that fails, the kernel
    kills the writing process with SIGBUS.
    """
    return filesystem(path) not in _COPY_ON_WRITE
