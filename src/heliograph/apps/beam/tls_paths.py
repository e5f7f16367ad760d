# SPDX-License-Identifier: Apache-2.0
"""The paths in a `tls` section, for BEAM nodes and for the gateway's cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, TypeVar

_Path = TypeVar("_Path")

_CURRENT_KEYS: Final = {"authority": "ca_file"}
"""The current name of each renamed key."""


class TlsPaths(Mapping[str, _Path]):
    """Paths by key. A former key can be passed and looked up, but only current keys are listed.

    Raises:
        ValueError: `paths` has different values for a key and its former name.
    """

    def __init__(self, paths: Mapping[str, _Path]) -> None:
        self._paths: dict[str, _Path] = {}
        for key, path in paths.items():
            current_key = _CURRENT_KEYS.get(key, key)
            if paths.get(current_key, path) != path:
                raise ValueError(
                    f"tls has different values for {current_key!r} and its former name {key!r}; "
                    f"pass only {current_key!r}"
                )
            self._paths[current_key] = path

    def __getitem__(self, key: str) -> _Path:
        return self._paths[_CURRENT_KEYS.get(key, key)]

    def __iter__(self) -> Iterator[str]:
        return iter(self._paths)

    def __len__(self) -> int:
        return len(self._paths)

    def __repr__(self) -> str:
        return repr(self._paths)
