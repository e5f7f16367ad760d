# SPDX-License-Identifier: Apache-2.0
"""The shared test configuration: missing external tools, retries and seeded examples."""

from __future__ import annotations

from pathlib import Path

import pytest

CONFTEST = (Path(__file__).parents[1] / "conftest.py").read_text(encoding="utf-8")

SKIPPING_TESTS = """
    import pytest

    def test_needs_a_tool(foreign_tool):
        foreign_tool("no-such-tool", "no-such-package")

    @pytest.mark.skip(reason="marked")
    def test_is_marked():
        pass

    @pytest.mark.xfail(reason="known", strict=True)
    def test_is_known_to_fail():
        raise AssertionError

    def test_passes(foreign_tool):
        assert foreign_tool("sh", "dash").name == "sh"
"""

PROPERTY_TEST = """
    from hypothesis import given, strategies as st

    def generate_examples():
        examples = []

        @given(st.lists(st.integers() | st.text()))
        def record(example):
            examples.append(example)

        record()
        return examples

    def test_examples_are_repeatable():
        before = generate_examples()
        import heliograph.partisan._node

        assert generate_examples() == before
"""

SKIPPING_MODULE = """
    import pytest

    pytest.skip("whole module", allow_module_level=True)
"""


@pytest.fixture(autouse=True)
def importable_helpers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the copied conftest.py import the repository's test helpers."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))


def run(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, require_all: str | None
) -> pytest.RunResult:
    if require_all is None:
        monkeypatch.delenv("HELIOGRAPH_REQUIRE_ALL", raising=False)
    else:
        monkeypatch.setenv("HELIOGRAPH_REQUIRE_ALL", require_all)
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_tests=SKIPPING_TESTS, test_module=SKIPPING_MODULE)
    return pytester.runpytest_subprocess("-rs", "-p", "no:randomly")


@pytest.mark.slow
@pytest.mark.parametrize("require_all", [None, "", "0"])
def test_missing_tool_skips_the_test_by_default(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, require_all: str | None
) -> None:
    result = run(pytester, monkeypatch, require_all)

    result.assert_outcomes(passed=1, skipped=3, xfailed=1)
    result.stdout.fnmatch_lines("*no-such-tool is not installed (Debian package no-such-package)")


@pytest.mark.slow
def test_require_all_turns_skips_into_failures(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = run(pytester, monkeypatch, "1")

    result.stdout.fnmatch_lines("*whole module")
    result.stdout.fnmatch_lines("*HELIOGRAPH_REQUIRE_ALL is set: nothing may be skipped")
    assert result.ret != 0

    pytester.path.joinpath("test_module.py").unlink()
    result = pytester.runpytest_subprocess("-p", "no:randomly")
    result.assert_outcomes(passed=1, failed=1, errors=1, xfailed=1)


FAILS_ONCE = """
    from pathlib import Path

    import pytest

    {marker}
    def test_race():
        assert Path("ran").exists() or Path("ran").touch()
"""
WITH_REASON = '@pytest.mark.flaky(reason="waits for a process")'


@pytest.mark.slow
def test_unmarked_test_is_not_retried(pytester, monkeypatch):
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_unstable=FAILS_ONCE.format(marker=""))

    pytester.runpytest_subprocess().assert_outcomes(failed=1)


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", "1"])
def test_marked_test_is_retried_and_listed(pytester, monkeypatch, workers):
    listing = pytester.path / "retried"
    monkeypatch.setenv("RETRIED_TESTS", str(listing))
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_unstable=FAILS_ONCE.format(marker=WITH_REASON))

    result = pytester.runpytest_subprocess("-n", workers)

    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines("RETRIED test_unstable.py::test_race")
    assert listing.read_text("utf-8") == "test_unstable.py::test_race\n"


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["0", "1"])
@pytest.mark.parametrize(
    ("path", "marker", "message"),
    [
        ("tests/otel/test_unstable", "@pytest.mark.flaky", "needs reason="),
        ("tests/core/test_unstable", WITH_REASON, "must be deterministic"),
    ],
)
def test_flaky_marker_is_validated(pytester, path, marker, message, workers):
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(**{path: FAILS_ONCE.format(marker=marker)})

    result = pytester.runpytest_subprocess("-n", workers)

    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(f"*{message}*")


@pytest.mark.thorough
def test_seeded_examples_do_not_depend_on_the_loaded_modules(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(PROPERTY_TEST)

    pytester.runpytest_subprocess().assert_outcomes(passed=1)


IMPORTING_TESTS = """
    import subprocess
    import sys

    def test_imports_the_package():
        import no_such_package

    def test_child_imports_the_package():
        subprocess.run([sys.executable, "-c", "import no_such_package"], check=True)

    def test_imports_a_misspelled_module_of_ours():
        import heliograph.no_such_module

    def test_mentions_an_installed_package():
        raise ImportError("No module named 'pytest'")
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("was_omitted", "require_all", "outcomes"),
    [
        (True, "0", {"skipped": 3, "failed": 2}),
        (True, "1", {"errors": 1, "failed": 4}),
        (False, "0", {"errors": 1, "failed": 4}),
    ],
)
def test_missing_package_only_skips_tests_if_the_installer_omitted_one(
    pytester, monkeypatch, was_omitted, require_all, outcomes
):
    listing = pytester.path / "omitted-packages.txt"
    if was_omitted:
        listing.write_text("no-such-package\n")
    monkeypatch.setenv("HELIOGRAPH_REQUIRE_ALL", require_all)
    pytester.makeconftest(
        f"{CONFTEST}\nimport tests.support.omitted_packages as omitted\n"
        f"omitted.OMITTED_PACKAGES = Path({str(listing)!r})\n"
    )
    pytester.makepyfile(test_tests=IMPORTING_TESTS, test_module="import no_such_package")

    result = pytester.runpytest_subprocess("-rs", "--continue-on-collection-errors")

    result.assert_outcomes(**outcomes)
    if was_omitted:
        result.stdout.fnmatch_lines("*needs no_such_package; no wheels for *: no-such-package")
