# SPDX-License-Identifier: Apache-2.0
"""Rejects a catalog whose sensitive fields are only protected because pyproject.toml lists it.

A wheel or an image usually lacks that file, and would export those fields as undeclared ones.
Nothing there can detect the omission, so the checkout has to.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from heliograph._core.declared_catalogs import imported_catalogs
from heliograph._core.policy import ALL_NAMESPACES, declare_policy, record
from heliograph.catalog._discovery.project_settings import ProjectError, read_project
from heliograph.catalog._discovery.registry import CATALOGS_ENV_VAR, listed_in_environment
from heliograph.catalog._find import OWN, installed
from heliograph.catalog._mapping.exported import sensitive_keys
from heliograph.catalog._model import Document
from heliograph.otel.errors import ConfigurationError, Fault


def reject_forgettable_catalogs(documents: Sequence[Document]) -> None:
    """Raise `ConfigurationError` for the catalogs that a deployment could lack unnoticed."""
    exempt = record.policy.explicit_catalogs
    sensitive = [document for document in documents if sensitive_keys([document])]
    if not sensitive or ALL_NAMESPACES in exempt or listed_in_environment():
        return
    files = _files_without_a_module()
    exempt = exempt.union(imported_catalogs(), installed())
    faults = [
        _describe(document)
        for document in sensitive
        if document.name not in exempt and Path(document.file).resolve() in files
    ]
    if faults:
        raise ConfigurationError(faults)
    # A spawned child repeats the call before it imports the modules that exempt a catalog here.
    declare_policy({"explicit_catalogs": [document.name for document in sensitive]})


def _files_without_a_module() -> set[Path]:
    """Return the project's catalogs that have no generated module, which would embed them."""
    file = record.policy.locations.get("pyproject.toml")
    try:
        project = None if file is None else read_project(Path(file))
    except OSError, ProjectError:  # `load_known` has reported it
        return set()
    if project is None or project.name == OWN:  # the toolkit ships the catalogs that it lists
        return set()
    return {
        entry.catalog.resolve()
        for entry in project.catalogs
        if entry.outputs.keys().isdisjoint({"python", "standalone"})
    }


def _describe(document: Document) -> Fault:
    return Fault(
        Path(document.file).name,
        "has sensitive fields, but only pyproject.toml lists it, so a deployment without that file "
        "would export them",
        f'add python = "{document.name}_events.py" to its entry, run `heliograph catalog generate` '
        f"and import that module; or first call heliograph.catalog.load({document.file!r}); or set "
        f"{CATALOGS_ENV_VAR} wherever the application runs",
    )
