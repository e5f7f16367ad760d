# SPDX-License-Identifier: Apache-2.0
"""The base class of discovery sources, and the static list and file sources."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import anyio

from heliograph._util.files.reading_and_writing import decoded
from heliograph._util.public_classes import set_module
from heliograph.partisan._addresses import check_node_name, parse_address
from heliograph.partisan._limits import as_tuple

_MAX_FILE_BYTES: Final = 1 << 20  # enough for more than ten thousand nodes


@set_module("heliograph.partisan.discovery")
@dataclass(frozen=True, slots=True)
class Found:
    """A candidate node, as returned by a discovery source.

    Attributes:
        address: The address, as `host:port`.
        name: The expected node name, or None if unknown. The node is queried for it either way.
    """

    address: str
    name: str | None = None


def parse_found(text: str) -> Found:
    """Parse `host:port` or `name@host=host:port`.

    Raises:
        ValueError: The string has neither form.
    """
    name, equals, address = text.strip().rpartition("=")
    parse_address(address, min_port=1)
    return Found(address, check_node_name(name) if equals else None)


@set_module("heliograph.partisan.discovery")
class Source(ABC):
    """Base class of discovery sources.

    Attributes:
        text: The source's label in events, in command-line syntax: `dns:orders.example:10200`.
    """

    text: str

    @abstractmethod
    async def find(self) -> list[Found]:
        """Return the nodes that the source currently lists.

        Any collection is accepted. Invalid items are logged and skipped.

        Raises:
            OSError: The lookup failed. Any other exception also counts as a failed attempt.
        """

    async def changed(self) -> None:
        """Wait for a change, to trigger an early poll. By default, this never returns."""
        await anyio.sleep_forever()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.text}>"


@set_module("heliograph.partisan.discovery")
class ListSource(Source):
    """A static list of seed nodes.

    Args:
        nodes: Entries of the form `host:port` or `name@host=host:port`.

    Raises:
        ValueError: An entry is invalid, or the list is empty.
    """

    def __init__(self, nodes: Iterable[str]) -> None:
        nodes = [entry.strip() for entry in as_tuple(nodes)]
        self._nodes = [parse_found(entry) for entry in nodes]
        if not nodes:
            raise ValueError("the list of nodes is empty: add a host:port entry or omit the source")
        self.text: str = f"list:{','.join(nodes)}"

    async def find(self) -> list[Found]:
        return [*self._nodes]


@set_module("heliograph.partisan.discovery")
class FileSource(Source):
    """A watched file with one `ListSource` entry per line. A `#` starts a comment.

    Args:
        path: The path of the file, which doesn't have to exist yet.
        interval: Seconds between checks for changes.

    Raises:
        ValueError: The interval is not positive.
    """

    def __init__(self, path: Path | str, *, interval: float = 1.0) -> None:
        if not interval > 0:
            raise ValueError(f"interval is {interval}; it must be a positive number of seconds")
        self.path: Path = Path(path)
        self.interval: float = interval
        self.text: str = f"file:{path}"
        self._last_fingerprint: tuple[int, int, int] | None = None

    async def find(self) -> list[Found]:
        self._last_fingerprint = await self._fingerprint()
        async with await anyio.open_file(self.path, "rb") as file:
            data = await file.read(_MAX_FILE_BYTES + 1)
        if len(data) > _MAX_FILE_BYTES:
            raise ValueError(f"{self.path} exceeds {_MAX_FILE_BYTES} bytes; is it the right file?")
        nodes = []
        for number, line in enumerate(decoded(data).splitlines(), 1):
            text = line.partition("#")[0].strip()
            if text:
                try:
                    nodes.append(parse_found(text))
                except ValueError as error:
                    raise ValueError(f"{self.path}, line {number}: {error}") from None
        return nodes

    async def changed(self) -> None:
        # Poll, because not every file system supports change notifications.
        # Keep a copy, because another node that shares this source may read the file first.
        last_read = self._last_fingerprint
        while await self._fingerprint() == last_read:  # noqa: ASYNC110 - there is no event
            await anyio.sleep(self.interval)

    async def _fingerprint(self) -> tuple[int, int, int] | None:
        """Return the file's modification time, size and inode, or None if it is missing."""
        try:
            status = await anyio.Path(self.path).stat()
        except OSError:
            return None
        return status.st_mtime_ns, status.st_size, status.st_ino
