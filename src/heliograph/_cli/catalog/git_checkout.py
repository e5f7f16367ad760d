# SPDX-License-Identifier: Apache-2.0
"""Check out the catalogs of an earlier Git commit into a temporary directory."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click

_SUFFIXES: Final = (".yaml", ".yml", ".json", "pyproject.toml")

# Git tree entry modes.
_SYMLINK_MODE: Final = "120000"
_SUBMODULE_MODE: Final = "160000"


@dataclass(frozen=True, slots=True)
class Checkout:
    """A temporary checkout of a repository's catalogs at an earlier commit."""

    root: Path
    """The root of the current working tree."""
    directory: Path
    """The checkout, which contains the commit's YAML, JSON and pyproject.toml files."""
    commit: str
    """The commit as the user specified it."""
    merge_base: str = ""
    """The abbreviated merge base, if the specified branch has advanced beyond it."""
    lacks_merge_base: bool = False
    """Whether a branch's tip is used because no merge base was found, as in a shallow clone."""
    missing_submodules: tuple[Path, ...] = ()
    """The submodules in `directory` that are absent because their commit hasn't been fetched."""

    def map_path(self, path: Path) -> Path:
        """Map a path into the checkout. A path outside the repository maps to itself."""
        path = path.resolve()
        if path.is_relative_to(self.root):
            path = self.directory / path.relative_to(self.root)
        return path.resolve()

    def with_git_paths(self, text: str) -> str:
        """Rewrite the checkout's paths in a message to Git's notation, as in `main:shop.yaml`."""
        above = str(self.directory).removesuffix(str(self.root))
        return text.replace(f"{self.directory}/", f"{self.commit}:").replace(above, "")


@contextmanager
def checkout_catalogs(commit: str, directory: Path) -> Iterator[Checkout]:
    """Yield a temporary checkout, at `commit`, of the repository that contains `directory`.

    For a branch, the merge base with HEAD is used, so that changes merged into that branch since
    then aren't attributed to the current one.
    """
    root = Path(os.fsdecode(_git(directory, "rev-parse", "--show-toplevel")[:-1])).resolve()
    tip = _git(
        root,
        "rev-parse",
        "--verify",
        "--end-of-options",
        f"{commit}^{{commit}}",
        problem=f"commit {commit!r} not found in {root}; if it is a remote branch, run "
        f"`git fetch origin {commit.removeprefix('origin/')}` and use FETCH_HEAD; for an "
        "earlier commit or a tag in a shallow clone, run `git fetch --unshallow --tags`",
    )
    merge_base = _merge_base(root, commit) if _is_branch(root, commit) else tip
    base = merge_base or tip
    with TemporaryDirectory(prefix="heliograph-") as temporary:
        # Mirror the repository's parent directories, so that an import such as `../common.yaml`
        # still resolves to the file outside the repository.
        checkout = Path(temporary).resolve() / root.relative_to(root.anchor)
        checkout.mkdir(parents=True)
        for mirror, original in zip(checkout.parents, root.parents, strict=False):
            with suppress(OSError):  # an unreadable directory
                for entry in original.iterdir():
                    if not (mirror / entry.name).exists():
                        (mirror / entry.name).symlink_to(entry)
        missing_submodules = _extract(root, base.decode().strip(), checkout)
        yield Checkout(
            root,
            checkout,
            commit,
            merge_base="" if base == tip else base.decode()[:9],
            lacks_merge_base=not merge_base,
            missing_submodules=tuple(missing_submodules),
        )


def _is_branch(root: Path, commit: str) -> bool:
    name = _git(root, "rev-parse", "--symbolic-full-name", commit).decode()
    return commit == "FETCH_HEAD" or name.startswith(("refs/heads/", "refs/remotes/"))


def _merge_base(root: Path, branch: str) -> bytes:
    """Return the merge base of HEAD and a branch, or no bytes if the history doesn't have one."""
    try:
        return _git(root, "merge-base", "HEAD", branch)
    except click.UsageError:
        return b""


def _extract(repository: Path, commit: str, directory: Path) -> list[Path]:
    """Extract a commit's catalogs, project settings and symlinks into a directory.

    Returns:
        The paths in `directory` of the submodules whose commit is not available.
    """
    files = []
    missing_submodules = []
    listing = _git(repository, "ls-tree", "-r", "-z", "--full-tree", commit)
    for line in listing.split(b"\0")[:-1]:
        metadata, _, name = os.fsdecode(line).partition("\t")
        mode, _, object_id = metadata.split()
        if mode == _SUBMODULE_MODE:
            if _has_commit(repository / name, object_id):
                missing_submodules += _extract(repository / name, object_id, directory / name)
            else:
                missing_submodules.append(directory / name)
        elif mode == _SYMLINK_MODE or name.endswith(_SUFFIXES):
            files.append((object_id, mode, directory / name))
    object_ids = "".join(f"{object_id}\n" for object_id, _, _ in files)
    # Each object is a line with its ID, type and size, followed by its content and a newline.
    objects = BytesIO(_git(repository, "cat-file", "--batch", stdin=object_ids))
    for _, mode, path in files:
        _, _, size = objects.readline().split()
        content = objects.read(int(size))
        objects.readline()
        path.parent.mkdir(parents=True, exist_ok=True)
        if mode == _SYMLINK_MODE:
            path.symlink_to(os.fsdecode(content))
        else:
            path.write_bytes(content)
    return missing_submodules


def _has_commit(repository: Path, commit: str) -> bool:
    try:
        _git(repository, "cat-file", "-e", f"{commit}^{{commit}}")
    except click.UsageError:
        return False
    return True


def _git(directory: Path, *arguments: str, stdin: str = "", problem: str = "") -> bytes:
    command = ["git", "-C", str(directory), *arguments]
    environment = dict(os.environ)
    if "GIT_WORK_TREE" not in environment:
        # Git sets this for some hooks. It would turn `directory` into the root of the working tree.
        environment.pop("GIT_DIR", None)
    try:
        result = subprocess.run(  # noqa: S603 - no shell is involved
            command, input=stdin.encode(), capture_output=True, check=False, env=environment
        )
    except FileNotFoundError as error:
        raise click.ClickException("--against requires git, which is not installed") from error
    if result.returncode:
        raise click.UsageError(problem or f"git: {result.stderr.decode(errors='replace').strip()}")
    return result.stdout
