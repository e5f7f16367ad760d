# SPDX-License-Identifier: Apache-2.0
"""A build-time pickle cache of heliograph's validated built-in catalogs.

Every application that exports loads these catalogs at startup, and parsing and validating the YAML
takes ten times as long as unpickling. A cache file is only used if the catalog, the sibling
catalogs that it imports fields from, and the loader's source code are all unchanged.
"""

from __future__ import annotations

import copyreg
import io
import pickle
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import fields, is_dataclass
from functools import cache, partial
from hashlib import blake2b
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

from heliograph.catalog._deferred_documents import defer_document
from heliograph.catalog._model import Document
from heliograph.catalog._policy import declarations_of, remember_declarations

_PACKAGE: Final = Path(__file__).parents[1]
_KEY_SIZE_BYTES: Final = 8


def read_cached(path: Path, *, defer: bool = False) -> Document | None:
    """Return the cached catalog for a YAML file, or None if the cache is missing or stale.

    With `defer`, the result is a `DeferredDocument`.
    """
    with suppress(OSError, ValueError):  # the cache may come from another version
        sources, _, payload = path.with_suffix(".pickle").read_bytes().partition(b"\n")
        file = io.BytesIO(payload)
        loader_hash = file.read(_KEY_SIZE_BYTES)
        # A wheel is built together with its cache, so only a source tree can have another loader.
        is_same_loader = path.parent.parent == _PACKAGE or loader_hash == _loader_hash()
        if is_same_loader and file.read(_KEY_SIZE_BYTES) == _cache_key(path, sources):
            declarations = pickle.load(file)  # noqa: S301 - one of the package's own files
            load = partial(_unpickle, file.read(), path.parent, declarations)
            return defer_document(path, declarations, load) if defer else load()
    return None


def _unpickle(payload: bytes, directory: Path, declarations: Mapping[str, Any]) -> Document:
    document: Document = _CatalogUnpickler(io.BytesIO(payload), directory).load()
    remember_declarations(document, declarations)
    return document


def write_cache(directory: Path, load_document: Callable[[Path], Document]) -> None:
    """Write a cache file next to each catalog in a directory."""
    for path in directory.glob("*.yaml"):
        document = load_document(path)
        locations = [field.where for field in document.fields.values() if field.where is not None]
        sources = "/".join(
            sorted({Path(location.file).name for location in locations} - {path.name})
        )
        with path.with_suffix(".pickle").open("wb") as file:
            file.write(sources.encode() + b"\n")
            file.write(_loader_hash() + _cache_key(path, sources.encode()))
            pickle.dump(declarations_of(document), file, protocol=5)
            _CatalogPickler(file, path.parent).dump(document)


@cache
def _loader_hash() -> bytes:
    """Return a hash of the source code that loads and validates catalogs."""
    modules = [
        source for name in ("_util/files", "catalog") for source in (_PACKAGE / name).rglob("*.py")
    ]
    return _hash_files(sorted(modules))


def _cache_key(path: Path, sources: bytes) -> bytes:
    """Return the cache key, which covers the catalog and the catalogs it imports."""
    others = [path.with_name(name) for name in sources.decode().split("/") if name]
    return _hash_files([path, *others])


def _hash_files(paths: list[Path]) -> bytes:
    # One wheel serves all Python versions, and `importlib.util.source_hash` differs between them.
    content = b"".join([path.read_bytes() for path in paths])
    return blake2b(content, digest_size=_KEY_SIZE_BYTES).digest()


class _CatalogPickler(pickle.Pickler):
    """Pickles catalog paths without their directory, which changes on installation."""

    def __init__(self, file: Any, directory: Path) -> None:
        super().__init__(file, protocol=5)
        self._names = {str(source): source.name for source in directory.glob("*.yaml")}
        self.dispatch_table = {**copyreg.dispatch_table, MappingProxyType: _reduce_mapping_proxy}

    def persistent_id(self, value: Any) -> str | None:
        return self._names.get(value) if type(value) is str else None

    def reducer_override(self, value: Any) -> Any:
        """Pickle dataclasses as constructor calls, which load much faster than their state does."""
        if isinstance(value, type) or not is_dataclass(value):
            return NotImplemented
        if any(field.kw_only for field in fields(value)):
            return NotImplemented
        return type(value), tuple(getattr(value, field.name) for field in fields(value))


class _CatalogUnpickler(pickle.Unpickler):  # noqa: S301 - only reads the package's own files
    def __init__(self, file: Any, directory: Path) -> None:
        super().__init__(file)
        self._path_of = cache(lambda name: str(directory / name))  # called for every entry

    def persistent_load(self, name: str) -> str:
        return self._path_of(name)


def _reduce_mapping_proxy(mapping: Mapping[Any, Any]) -> tuple[Any, ...]:
    return _read_only, (dict(mapping),)


def _read_only(mapping: Mapping[Any, Any]) -> Mapping[Any, Any]:
    return MappingProxyType(mapping)
