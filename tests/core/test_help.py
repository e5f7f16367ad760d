# SPDX-License-Identifier: Apache-2.0
"""The example at the top of `help(heliograph)`."""

import doctest

import heliograph


def test_package_docstring_example_prints_the_shown_output() -> None:
    (example,) = doctest.DocTestFinder(recurse=False).find(heliograph, globs={})

    results = doctest.DocTestRunner(verbose=False).run(example)

    assert results.attempted > 0
    assert results.failed == 0
