# SPDX-License-Identifier: Apache-2.0
"""The wheel's contents and metadata, the location of catalogs, and an install without extras."""

from __future__ import annotations

import email
import email.message
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

pytestmark = pytest.mark.thorough

PROJECT = Path(__file__).parents[2]
CATALOGS = {
    path.relative_to(PROJECT / "catalogs").as_posix()
    for path in (PROJECT / "catalogs").rglob("*")
    if path.is_file() and path.name != "pyproject.toml"
}
ONE_PAGE = "docs/start/one-page.md"
EXTRAS = {
    "all",
    "beam",
    "catalog",
    "cli",
    "cluster",
    "dns",
    "gateway",
    "instruments",  # older versions of `opentelemetry-instrument` abort without it
    "modbus",
    "mqtt",
    "otel",
    "otel-grpc",
    "prometheus",
    "uvloop",
}

# `import heliograph` must defer these slow imports until their first use.
HEAVY = {"asyncio", "inspect", "logging"}


def run(*command: str | Path) -> str:
    """Run this interpreter in isolated mode, and return its output."""
    result = subprocess.run(
        [sys.executable, "-I", *command], cwd="/", capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


def build_sdist(project: Path, directory: Path) -> Path:
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "--target", "sdist", "--directory", directory],
        cwd=project,
        capture_output=True,
        check=True,
    )
    (archive,) = directory.glob("*.tar.gz")
    return archive


@pytest.fixture(scope="module")
def sdist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_sdist(PROJECT, tmp_path_factory.mktemp("sdist"))


@pytest.fixture(scope="module")
def wheel(sdist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel from the sdist, which verifies that both are complete."""
    directory = tmp_path_factory.mktemp("wheel")
    options = ("--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--wheel-dir")
    run("-m", "pip", "wheel", *options, directory, sdist)
    (archive,) = directory.glob("*.whl")
    return archive


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("installed")
    options = ("--quiet", "--no-index", "--no-deps", "--no-compile")
    run("-m", "pip", "install", *options, "--target", directory, wheel)
    return directory


@pytest.fixture(scope="module")
def contents(wheel: Path) -> set[str]:
    return set(zipfile.ZipFile(wheel).namelist())


@pytest.fixture(scope="module")
def metadata(wheel: Path, contents: set[str]) -> email.message.Message:
    (name,) = (name for name in contents if name.endswith(".dist-info/METADATA"))
    return email.message_from_bytes(zipfile.ZipFile(wheel).read(name))


def test_sdist_contains_a_directory_that_an_ignored_one_links_to(tmp_path: Path) -> None:
    project = tmp_path / "project"
    shutil.copytree(PROJECT / "catalogs", project / "catalogs")
    for name in (".gitignore", "LICENSE", "README.md", "pyproject.toml"):
        shutil.copy(PROJECT / name, project)
    (project / "build").mkdir()
    (project / "build" / "link").symlink_to(project / "catalogs")

    with tarfile.open(build_sdist(project, tmp_path)) as archive:
        paths = {name.partition("/")[2] for name in archive.getnames()}

    assert "catalogs/modboss.yaml" in paths


def test_wheel_contains_only_the_package_and_its_pytest_plugins(contents: set[str]) -> None:
    tops = {name.split("/")[0] for name in contents}
    packages = {top for top in tops if not top.endswith(".dist-info")}

    assert packages == {"heliograph", "_heliograph_pytest"}


def test_wheel_contains_every_module_and_the_typing_marker(contents: set[str]) -> None:
    source = PROJECT / "src"
    modules = {path.relative_to(source).as_posix() for path in source.rglob("*.py")}

    assert modules | {"heliograph/py.typed"} <= contents


def test_wheel_contains_every_catalog(contents: set[str]) -> None:
    prefix = "heliograph/catalogs/"

    packaged = {name.removeprefix(prefix) for name in contents if name.startswith(prefix)}
    caches = {
        name.replace(".yaml", ".pickle") for name in CATALOGS if re.fullmatch(r"\w+\.yaml", name)
    }

    assert packaged == CATALOGS | caches


def test_wheel_contains_the_gateway_page(contents: set[str]) -> None:
    page = PROJECT / "src" / "heliograph" / "apps" / "gateway" / "_page" / "static"

    assert {path.relative_to(PROJECT / "src").as_posix() for path in page.iterdir()} <= contents


def test_wheel_contains_device_profiles_and_sunspec_models(contents: set[str]) -> None:
    modboss = PROJECT / "src" / "heliograph" / "modboss"
    devices = {path.relative_to(PROJECT / "src") for path in modboss.rglob("*.yaml")}

    assert len(devices) > 20
    assert {path.as_posix() for path in devices} <= contents
    assert "heliograph/modboss/sunspec/models.json" in contents
    assert "heliograph/modboss/sunspec/MODELS.md" in contents


def test_wheel_declares_and_includes_its_license(
    metadata: email.message.Message, contents: set[str]
) -> None:
    assert metadata["License-Expression"] == "Apache-2.0"
    assert any(name.endswith(".dist-info/licenses/LICENSE") for name in contents)


def test_install_without_extras_has_no_dependencies(metadata: email.message.Message) -> None:
    requirements = metadata.get_all("Requires-Dist", [])

    assert [line for line in requirements if "extra ==" not in line] == []


def test_metadata_lists_every_extra(metadata: email.message.Message) -> None:
    assert set(metadata.get_all("Provides-Extra", [])) == EXTRAS


def find_catalog_directory(*search_path: Path) -> Path:
    """Return the directory of the built-in catalogs, with `search_path` first on `sys.path`."""
    program = (
        "import sys; sys.path[:0] = sys.argv[1:]; from heliograph.catalog._find import installed;"
        "print(*(each.path for each in installed().values() if each.origin == 'heliograph'))"
    )
    paths = [Path(path) for path in run("-c", program, *search_path).split()]
    assert {path.name for path in paths} == {
        name for name in CATALOGS if name.endswith(".yaml") and "/" not in name
    }
    (directory,) = {path.parent for path in paths}
    return directory


@pytest.mark.slow
def test_container_extras_support_a_gateway_with_mqtt(wheel: Path, tmp_path: Path) -> None:
    text = (PROJECT / "examples/gateway/Containerfile").read_text("utf-8")
    [extras] = re.findall(r'"/src(\[.+\])"', text)
    run("-m", "venv", tmp_path / "image")
    python = tmp_path / "image/bin/python"
    pins = ("--constraint", PROJECT / "constraints.txt")
    install = (python, "-m", "pip", "install", "--quiet", "--no-compile", *pins, f"{wheel}{extras}")
    subprocess.run(install, check=True)
    file = tmp_path / "gateway.yaml"
    file.write_text("devices: {}\nmqtt: {broker: 'mqtt://127.0.0.1:9', home_assistant: true}\n")
    check = "import heliograph.apps.gateway._mqtt.publisher, heliograph._cli as cli; cli.main()"
    command = (python, "-I", "-c", check, "gateway", file, "--check")
    completed = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (completed.returncode, "no errors" in completed.stderr) == (0, True), completed.stderr


@pytest.mark.parametrize("path", ["examples/gateway/Containerfile", "docs/applications/gateway.md"])
def test_gateway_installation_needs_no_compiler_on_32_bit_linux(path: str) -> None:
    text = (PROJECT / path).read_text("utf-8")
    extras = ",".join(re.findall(r'\[([\w,-]+)\]"', text)).split(",")
    assert "mqtt" in extras
    assert not {"uvloop", "otel-grpc", "all"}.intersection(extras)


def test_container_image_copies_nothing_from_the_checkout() -> None:
    text = (PROJECT / "examples/gateway/Containerfile").read_text("utf-8")
    final_stage = text.rpartition("\nFROM ")[2]
    copies = re.findall(r"(?m)^(?:COPY|ADD) (.*)", final_stage)
    assert copies == ["--from=build /staged/usr/local /usr/local"]


def test_systemd_unit_may_bind_privileged_ports() -> None:
    text = (PROJECT / "examples/gateway/heliograph-gateway.service").read_text("utf-8")
    settings = dict(line.split("=", 1) for line in text.splitlines() if "=" in line)
    # Below port 1024, an unprivileged user needs the first, which has no effect without the second.
    assert (
        settings["AmbientCapabilities"]
        == settings["CapabilityBoundingSet"]
        == "CAP_NET_BIND_SERVICE"
    )


def test_installed_wheel_finds_catalogs_inside_the_package(installed: Path) -> None:
    assert find_catalog_directory(installed) == installed / "heliograph" / "catalogs"


def test_installed_wheel_writes_the_alertmanager_files(installed: Path, tmp_path: Path) -> None:
    program = (
        f"import runpy, sys; sys.path.insert(0, {str(installed)!r}); "
        "runpy.run_module('heliograph', run_name='__main__')"
    )

    run("-c", program, "catalog", "alertmanager", "--output", tmp_path)

    example = PROJECT / "examples/observability/notifications"
    assert {path.name: path.read_text("utf-8") for path in tmp_path.iterdir()} == {
        path.name: path.read_text("utf-8") for path in example.iterdir()
    }


def test_installed_wheel_has_the_one_page_summary_that_its_docstring_names(installed: Path) -> None:
    program = (
        "import sys; sys.path.insert(0, sys.argv[1]); import heliograph; print(heliograph.__doc__)"
    )

    docstring = run("-c", program, installed)

    assert "`one-page.md`" in docstring
    assert f"`{ONE_PAGE}`" in docstring
    (page,) = (installed / "heliograph").glob("*.md")
    assert page.name == "one-page.md"
    assert page.read_bytes() == (PROJECT / ONE_PAGE).read_bytes()


def test_editable_install_copies_nothing_that_could_go_stale(tmp_path: Path) -> None:
    program = (
        "import os, sys; from hatchling.build import build_editable;"
        "os.chdir(sys.argv[1]); print(build_editable(sys.argv[2]))"
    )

    name = run("-c", program, PROJECT, tmp_path).strip()

    with zipfile.ZipFile(tmp_path / name) as archive:
        (path_file,) = (path for path in archive.namelist() if ".dist-info/" not in path)
        assert Path(archive.read(path_file).decode().strip()) == PROJECT / "src"


def test_build_rejects_an_unsupported_python(tmp_path: Path) -> None:
    for name in ("hatch_build.py", "LICENSE", "README.md"):
        (tmp_path / name).write_bytes((PROJECT / name).read_bytes())
    pyproject = (PROJECT / "pyproject.toml").read_text("utf-8")
    pyproject = re.sub(r"requires-python = .*", 'requires-python = ">=99"', pyproject)
    (tmp_path / "pyproject.toml").write_text(pyproject, "utf-8")
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel"]

    completed = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert completed.returncode == 1
    assert "needs Python >=99" in completed.stderr


def test_editable_install_finds_catalogs_in_the_checkout() -> None:
    assert find_catalog_directory() == PROJECT / "catalogs"


def pins() -> list[str]:
    lines = (PROJECT / "constraints.txt").read_text(encoding="utf-8").splitlines()
    return [line for line in lines if not line.startswith("#")]


def test_pins_contain_only_a_name_and_a_version() -> None:
    assert [pin for pin in pins() if pin.count("==") != 1 or set(pin) & set(" @;:/")] == []


def test_dependencies_are_pinned_exactly_once() -> None:
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text(encoding="utf-8"))
    groups = (
        *project["project"]["optional-dependencies"].values(),
        *project["dependency-groups"].values(),
    )
    required = {
        canonicalize_name(Requirement(requirement).name)
        for group in groups
        for requirement in group
        if isinstance(requirement, str)
    }
    applicable = [
        pin for pin in pins() if (marker := Requirement(pin).marker) is None or marker.evaluate()
    ]
    pinned = [canonicalize_name(pin.partition("==")[0]) for pin in applicable]

    assert required - {"heliograph"} <= set(pinned)
    assert len(pinned) == len(set(pinned))


def modules_after_import(directory: Path, *flags: str) -> set[str]:
    """Return the modules that `import heliograph` loads in a new interpreter."""
    program = (
        "import sys; sys.path.insert(0, sys.argv[1]); before = set(sys.modules); import heliograph;"
        "assert heliograph.__file__.startswith(sys.argv[1]), heliograph.__file__;"
        "print(*(set(sys.modules) - before), sep='\\n')"
    )
    return set(run(*flags, "-c", program, directory).splitlines())


def test_import_needs_only_the_standard_library(installed: Path) -> None:
    # With -S, site-packages is unavailable.
    roots = {name.partition(".")[0] for name in modules_after_import(installed, "-S")}

    assert roots - set(sys.stdlib_module_names) == {"heliograph"}


def test_import_loads_no_installed_third_party_package(installed: Path) -> None:
    roots = {name.partition(".")[0] for name in modules_after_import(installed)}

    assert roots - set(sys.stdlib_module_names) == {"heliograph"}


def test_import_defers_slow_modules(installed: Path) -> None:
    assert modules_after_import(installed, "-S") & HEAVY == set()
