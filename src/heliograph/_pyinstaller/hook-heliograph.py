# SPDX-License-Identifier: Apache-2.0
"""PyInstaller hook that bundles the installed catalogs, which import analysis can't find."""

from importlib.metadata import entry_points

from PyInstaller.utils.hooks import collect_data_files, copy_metadata  # type: ignore[import-untyped]  # no types

from heliograph.catalog.find import GROUP, builtin_folder

datas = [(str(builtin_folder()), "heliograph/catalogs")]
datas += collect_data_files("heliograph") + copy_metadata("heliograph")
for point in entry_points(group=GROUP):
    package = point.value.partition(":")[0]
    datas += collect_data_files(package)
    if point.dist is not None:
        datas += copy_metadata(point.dist.name)
