# SPDX-License-Identifier: Apache-2.0
"""Starts the bridge in `multiprocessing` children that use the spawn or forkserver start method.

A forked child inherits its parent's bridge, but a spawned one only imports the main module. If the
bridge was configured under `if __name__ == "__main__":`, the child's events would be lost. The
settings are therefore passed to the child: `multiprocessing` pickles `current_process()._config`
along with each new process, and unpickling our entry in it calls `configure`.

The working directory and the environment are passed too, because they also select catalogs. Without
its parent's catalogs, a child would export the fields that they mark as sensitive. For the same
reason, it receives the parent's policy, which covers the catalogs that were loaded in code, and
the catalogs of the typed modules that the parent has imported. It also receives the names of the
parent's processors and `logging` filters; see `ScrubberExchange`.
"""

from __future__ import annotations

import copyreg
import io
import logging
import os
import pickle
import sys
import zlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, chdir, suppress
from functools import partial
from multiprocessing import context, process, reduction
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, Protocol
lazy from multiprocessing.heap import Arena

from heliograph._core.declared_catalogs import declare, declared, is_typed
from heliograph._core.policy import declare_policy, record
from heliograph.catalog import Catalog
from heliograph.catalog._find import builtin_folder, load_documents
from heliograph.catalog._model import Document
from heliograph.metrics._aggregate import attached
from heliograph.metrics._child_processes import FLAG_SIZE
from heliograph.otel._process.hooks import hook

_log: Final = logging.getLogger("heliograph.otel")


class ScrubberExchange(Protocol):
    """Tells a child which of its parent's code may scrub telemetry."""

    def for_child(self) -> list[Any]:
        """Return what a child has to match."""

    def inherit(self, required: list[Any]) -> None:
        """Take the result of the parent's `for_child`."""


_scrubbers: ScrubberExchange


def exchange_scrubbers_through(exchange: ScrubberExchange) -> None:
    """Set the implementation, which belongs to a higher layer. That layer does so at import."""
    global _scrubbers  # noqa: PLW0603 - unpickling can't pass it to `_configure_child`
    _scrubbers = exchange


class _InheritedSettings:
    """A call of `configure`, with its arguments. Unpickling an instance repeats the call."""

    def __init__(
        self, configure: Callable[[], object], directory: str, flags: Sequence[Arena] = ()
    ) -> None:
        self._configure = configure
        self._directory = directory
        self._flags = list(flags)
        """One flag for each ancestor that watches its descendants, and then this process's."""
        self._watcher_pid = 0

    def __reduce__(self) -> tuple[Any, ...]:
        pickled = b""
        popen = context.get_spawning_popen()
        if popen is not None:
            try:
                call = partial(self._configure)  # a copy, whose attributes the child takes
                vars(call).update(scrubbers=_scrubbers.for_child(), flags=self._share_flags())
                pickled = _pack(call)
            except Exception as failure:  # noqa: BLE001 - an argument may be anything
                _log.warning(
                    "The arguments of `configure` can't be passed to a child process, so call it "
                    "there: %s",
                    failure,
                )
        # A fork server's children inherit the environment from when that server was started.
        stale = getattr(popen, "method", None) == "forkserver"
        typed_catalogs = [data for data in declared.copy().values() if is_typed(data)]
        return _configure_child, (
            pickled,
            self._directory,
            _telemetry_environment() if stale else None,
            _pack((vars(record.policy), typed_catalogs)),
        )

    def _share_flags(self) -> bytes:
        """Pickle the memory in which a child reports metrics that `/metrics` would lack here."""
        if "heliograph.web" in sys.modules:
            with suppress(OSError):  # the child must export even without a temporary directory
                if self._watcher_pid != os.getpid():
                    self._flags.append(Arena(FLAG_SIZE))
                    self._watcher_pid = os.getpid()
                for aggregate in attached():
                    aggregate.children.watch(self._flags[-1].buffer)
        return bytes(reduction.ForkingPickler.dumps(self._flags))


def _pack(value: object) -> bytes:
    """Pickle a value that may contain catalogs, which need not come from files.

    The result is compressed, because starting a process blocks if its data overflows a pipe.
    """
    file = io.BytesIO()
    pickler = pickle.Pickler(file)
    pickler.dispatch_table = {
        **copyreg.dispatch_table,
        Catalog: _reduce_catalog,
        MappingProxyType: lambda mapping: (_read_only, (dict(mapping),)),
    }
    pickler.dump(value)
    return zlib.compress(file.getvalue())


def _unpack(packed: bytes) -> Any:
    return pickle.loads(zlib.decompress(packed))  # noqa: S301 - from the parent, like the process


def _reduce_catalog(catalog: Catalog) -> tuple[Any, ...]:
    """Refer to the built-in catalogs by their files, because they are large and always present."""
    built_in = builtin_folder()
    return _restore_catalog, tuple(
        document.file if Path(document.file).parent == built_in else document
        for document in catalog.documents
    )


def _restore_catalog(*sources: Document | str) -> Catalog:
    return Catalog(
        load_documents(source)[0] if isinstance(source, str) else source for source in sources
    )


def _read_only(mapping: Mapping[Any, Any]) -> Mapping[Any, Any]:
    return MappingProxyType(mapping)


def _telemetry_environment() -> dict[str, str]:
    # Avoid `items()`, which raises if another thread removes a variable concurrently.
    names = [name for name in os.environ if name.startswith(("OTEL_", "HELIOGRAPH_"))]
    return {name: os.environ.get(name, "") for name in names}


def _configure_child(
    pickled: bytes, directory: str, variables: Mapping[str, str] | None, declarations: bytes
) -> _InheritedSettings | None:
    policy, typed_catalogs = _unpack(declarations)
    declare_policy(policy)
    for data in typed_catalogs:
        declare(data)
    if not pickled:
        return None
    if variables is not None:
        for name in _telemetry_environment().keys() - variables.keys():
            del os.environ[name]
        os.environ.update(variables)
    try:
        configure = _unpack(pickled)
        _scrubbers.inherit(vars(configure).pop("scrubbers"))
        flags = reduction.ForkingPickler.loads(vars(configure).pop("flags"))
        with ExitStack() as stack:
            with suppress(OSError):  # the directory was deleted, but the settings may not need it
                stack.enter_context(chdir(directory))
            configure()
    except Exception:  # noqa: BLE001 - the child must still do its own work
        _log.exception("A child process can't export its events")
        return None
    for flag in flags:
        for aggregate in attached():
            aggregate.children.report_to(flag.buffer)
    return _InheritedSettings(configure, directory, flags)


@hook("spawn")
def pass_settings_to_children(number: int, configure: Callable[[], object]) -> None:
    """Make child processes call `configure`, which starts a bridge like bridge `number`."""
    directory = os.curdir
    with suppress(OSError):  # the working directory has been deleted
        directory = str(Path.cwd())
    _inherited_config()[f"heliograph.otel.{number}"] = _InheritedSettings(configure, directory)


def stop_passing_settings(number: int) -> None:
    """Stop passing the settings of bridge `number` to child processes."""
    _inherited_config().pop(f"heliograph.otel.{number}", None)


def _inherited_config() -> dict[str, Any]:
    # If a future Python lacks this private attribute, children have to call `configure` themselves.
    config: dict[str, Any] = getattr(process.current_process(), "_config", {})
    return config
