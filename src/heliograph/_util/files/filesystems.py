# SPDX-License-Identifier: Apache-2.0
"""Which file system a path is on, and what it allows."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

MOUNTS: Final = Path("/proc/self/mountinfo")
REMOTE: Final = re.compile(
    r"nfs4?|cifs|smb.*|9p|afs|ceph|lustre|beegfs|gpfs|glusterfs|fuse\.(sshfs|glusterfs|s3fs|ceph.*)"
)
"""File systems of other machines. The locks and maps of their files are not to be relied on."""
_COPYING: Final = {"bcachefs", "btrfs", "nilfs2"}


def filesystem(path: Path) -> str:
    """Return the type of the file system that a path is on; empty where the system does not say."""
    try:
        lines = MOUNTS.read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        return ""
    real = Path(os.path.realpath(path))
    best, kind = "", ""
    for line in lines:
        before, _, after = line.partition(" - ")
        mount = re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), before.split()[4])
        inside = real.is_relative_to(mount)
        if inside and len(mount) >= len(best):  # the later of two mounts hides the earlier
            best, kind = mount, after.split()[0]
    return kind


def keeps_room(path: Path) -> bool:
    """Return whether a file that is mapped into memory can be changed while the disk is full.

    File systems that never overwrite need new room for each change. If there is none, the kernel
    ends the process that makes the change (SIGBUS), and no code can prevent it.
    """
    return filesystem(path) not in _COPYING
