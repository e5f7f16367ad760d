# SPDX-License-Identifier: Apache-2.0
"""Sphinx configuration. The build needs no network access."""

from __future__ import annotations

import sys
from pathlib import Path

import heliograph

sys.path.insert(0, str(Path(__file__).parent / "_ext"))

project = "heliograph"
author = "The heliograph authors"
copyright = "The heliograph authors"
release = heliograph.__version__
version = release

extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx.ext.napoleon",
    "sphinx.ext.viewcode",
    "api_docstrings",
    "api_links",
    "api_signatures",
    "api_types",
    "llms_txt",
    "markdown_links",
]
source_suffix = {".md": "markdown"}
exclude_patterns = ["_build"]

html_theme = "furo"
html_title = f"heliograph {release}"
html_static_path = ["_static"]
html_css_files = ["site.css"]
html_copy_source = False

myst_enable_extensions = ["alert"]
myst_heading_anchors = 4

default_role = "literal"
maximum_signature_line_length = 80
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"
napoleon_numpy_docstring = False
napoleon_use_ivar = True
autodoc_member_order = "bysource"
autodoc_use_type_comments = False

nitpick_ignore_regex = [
    ("py:obj", r".*"),  # capitalized code in a docstring, which needn't be a Python name
    ("py:class", r"(opentelemetry|_asyncio)\..*"),
    ("py:class", r"heliograph\..*\.(_\w+|D|F|M|S|SD|SM|T_co)"),  # type variables
    ("py:class", r"[A-Z]|Others"),  # type parameters
    # Types that appear in a signature, but that users don't need to name.
    ("py:class", r"heliograph\..*\.(Process\w+Measurements|DeviceWriteOptions|ReadOptions)"),
    (
        "py:class",
        r"heliograph\..*\.(Nanoseconds|Seconds|PymodbusClientLike|InjectedFault)",
    ),
    ("py:class", r"heliograph\..*\.(AttachedEvents|AttachedHandler|Footing|Settings)"),
]
