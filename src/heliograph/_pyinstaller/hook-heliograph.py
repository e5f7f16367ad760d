# SPDX-License-Identifier: Apache-2.0
"""PyInstaller hook that bundles the installed catalogs, which import analysis can't find."""

from importlib.metadata import entry_points
from pathlib import Path

from PyInstaller.utils import hooks  # type: ignore[import-untyped]  # no types

from heliograph.catalog._find import GROUP, builtin_folder, installed

datas = [(str(builtin_folder()), "heliograph/catalogs")]
datas += hooks.collect_data_files("heliograph") + hooks.copy_metadata("heliograph")
for point in entry_points(group=GROUP):
    module, _, file = point.value.partition(":")
    if hooks.is_package(module):
        datas += hooks.collect_data_files(module)
    elif (catalog := installed()[point.name].path) is not None:
        # The catalog of a single module is relative to the directory that contains the module.
        destination = Path(*module.split(".")[:-1], file).parent
        datas.append((str(catalog), str(destination)))
    if point.dist is not None:
        datas += hooks.copy_metadata(point.dist.name)
