# SPDX-License-Identifier: Apache-2.0
"""Discovery of built-in catalogs and of those that packages register."""

from __future__ import annotations

import importlib
import shutil
import sys
import zipapp
from pathlib import Path

import pytest

import heliograph
from heliograph.catalog import CatalogError, load, load_text
from heliograph.catalog._find import builtin_folder, installed, load_installed
from heliograph.handlers import LogLine
from tests.support.processes import run_python

SHOP = "catalog: shop\nversion: 1.0.0\nbrief: A shop\n"


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory on the import path, for packages that raise if they are imported."""
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.chdir(tmp_path)  # outside of any project
    importlib.invalidate_caches()
    return tmp_path


def register(site: Path, value: str, name: str = "shop", distribution: str = "my-shop") -> None:
    """Install a distribution that registers a catalog."""
    info = site / f"{distribution.replace('-', '_')}-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {distribution}\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(f"[heliograph.catalogs]\n{name} = {value}\n")
    importlib.invalidate_caches()


def package(site: Path, path: str, files: dict[str, str]) -> None:
    folder = site.joinpath(*path.split("."))
    folder.mkdir(parents=True, exist_ok=True)
    for parent in [folder, *folder.parents]:
        if parent == site:
            break
        (parent / "__init__.py").write_text("raise RuntimeError('imported')")
    for name, text in files.items():
        folder.joinpath(name).write_text(text)


def test_packaged_catalogs_can_share_fields(site: Path) -> None:
    common = (
        "catalog: common\nversion: 1.0.0\nbrief: X\nfields: {order: {type: string, brief: X}}\n"
    )
    text = "catalog: {0}\nversion: 1.0.0\nbrief: X\nfields: {{from: {1}}}\n"
    text += "events: {{{0}.x: {{brief: X, metadata: [order]}}}}\n"
    shop = text.format("shop", "common.yaml")
    package(site, "fields_pkg", {"common.yaml": common, "shop.yaml": shop})
    register(site, "fields_pkg:shop.yaml")
    register(site, "fields_pkg:common.yaml", "common", "my-fields")

    shipped, other = load("shop").documents[0], load_text(text.format("mine", "common"))

    assert shipped.fields["order"] == other.fields["order"]
    assert shipped.fields["order"].attribute == "common.order"


@pytest.mark.medium
@pytest.mark.parametrize("name", ["shop", "app"], ids=["same name", "same event"])
def test_displaced_catalog_still_protects_its_sensitive_fields(
    site: Path, name: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    library = SHOP + (
        "fields: {card: {type: string, brief: X, sensitivity: sensitive}}\n"
        "events: {shop.paid: {brief: X, metadata: [card]}}\n"
    )
    package(site, "displaced_pkg", {"shop.yaml": library})
    register(site, "displaced_pkg:shop.yaml")
    application = SHOP.replace("shop", name, 1) + (
        "fields: {method: {type: string, brief: X}}\n"
        "events: {shop.paid: {brief: X, metadata: [method]}}\n"
    )
    (site / "app.yaml").write_text(application)
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", "app.yaml")

    LogLine(level="error")("shop.paid", {}, {"card": "4111", "method": "card"})

    assert caplog.messages[-1] == "shop.paid method=card"


@pytest.mark.medium
def test_load_installed_skips_a_catalog_that_repeats_a_loaded_event(site: Path) -> None:
    event = "events: {shop.paid: {brief: X}}\n"
    package(site, "repeating_pkg", {"shop.yaml": SHOP + event})
    register(site, "repeating_pkg:shop.yaml")
    skipped: list[str] = []

    load_installed([load_text(SHOP.replace("shop", "app", 1) + event)], skipped)

    assert skipped == ["shop"]


def test_built_in_catalogs_are_listed_first() -> None:
    found = installed()

    assert list(found)[:5] == ["gateway", "heliograph", "hw", "modboss", "partisan"]
    assert found["modboss"].path == builtin_folder() / "modboss.yaml"
    assert found["modboss"].origin == "heliograph"


def test_built_in_catalogs_are_inside_the_package_in_a_wheel(tmp_path: Path) -> None:
    here = tmp_path / "site-packages" / "heliograph"
    (here / "catalogs").mkdir(parents=True)

    assert builtin_folder(here) == here / "catalogs"


def test_built_in_catalogs_are_at_the_root_of_a_source_tree(tmp_path: Path) -> None:
    assert builtin_folder(tmp_path / "src" / "heliograph") == tmp_path / "catalogs"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("at", "value"),
    [
        ("shop_pkg", "shop_pkg:catalog.yaml"),
        ("shop_pkg.inner.most", "shop_pkg.inner.most:catalog.yaml"),
        ("shop_pkg.data", "shop_pkg.data:catalog.yaml"),
    ],
)
def test_registered_catalog_is_found_without_importing_its_package(
    at: str, value: str, site: Path
) -> None:
    package(site, at, {"catalog.yaml": SHOP})
    register(site, value)

    entry = installed()["shop"]

    assert entry.path == site.joinpath(*at.split("."), "catalog.yaml")
    assert entry.origin == f"my-shop ({value})"
    assert load("shop").documents[0].name == "shop"
    assert "shop" in [document.name for document in load().documents]
    assert "shop_pkg" not in sys.modules


@pytest.mark.medium
def test_module_can_register_a_sibling_file(site: Path) -> None:
    (site / "shop_module.py").write_text("raise RuntimeError('imported')")
    (site / "shop.yaml").write_text(SHOP)
    register(site, "shop_module:shop.yaml")

    assert installed()["shop"].path == site / "shop.yaml"


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("value", "why"),
    [
        ("shop_pkg", "not of the form package:file.yaml; correct its entry point"),
        (
            "shop_pkg:missing.yaml",
            (
                "file 'missing.yaml' not found in the package; add it to the package data; "
                "setuptools excludes YAML files by default"
            ),
        ),
        (
            "no_such_pkg:x.yaml",
            "no package named 'no_such_pkg'; reinstall or correct the distribution",
        ),
        (
            "shop_pkg.no:x.yaml",
            "no package named 'shop_pkg.no'; reinstall or correct the distribution",
        ),
        (
            "shop_pkg.no.more:x.yaml",
            "no package named 'shop_pkg.no.more'; reinstall or correct the distribution",
        ),
        ("..:x.yaml", "no package named '..'; reinstall or correct the distribution"),
        (
            "sys:x.yaml",
            (
                "file 'x.yaml' not found in the package; add it to the package data; "
                "setuptools excludes YAML files by default"
            ),
        ),
    ],
)
def test_broken_registration_only_raises_if_it_is_requested(
    value: str, why: str, site: Path, caplog: pytest.LogCaptureFixture
) -> None:
    package(site, "shop_pkg", {})
    register(site, value)
    assert load("modboss").documents
    # Unless it is requested by name, it is skipped with a warning.
    assert "modboss" in [document.name for document in load().documents]
    assert f"Skipping catalog 'shop' from my-shop ({value})" in caplog.text
    assert why in caplog.text

    for names in (["shop"], ["modboss", "shop"]):
        with pytest.raises(CatalogError) as caught:
            load(*names)

        assert str(caught.value) == f"catalog 'shop' of my-shop ({value}): {why}"


@pytest.mark.medium
def test_duplicate_catalog_name_raises_if_it_is_requested(site: Path) -> None:
    package(site, "shop_pkg", {"catalog.yaml": SHOP})
    register(site, "shop_pkg:catalog.yaml", "modboss")

    with pytest.raises(CatalogError) as caught:
        load("modboss")

    assert str(caught.value) == (
        "two installed catalogs are named 'modboss': one from heliograph and one from my-shop "
        "(shop_pkg:catalog.yaml); uninstall one of them, or load them by their paths"
    )
    assert load("partisan").documents
    assert "modboss" in [document.name for document in load().documents]


@pytest.mark.medium
def test_load_installed_reports_skipped_catalogs(site: Path) -> None:
    register(site, "no_such_pkg:x.yaml")
    left_out: list[str] = []
    documents = load_installed(left_out=left_out)
    assert left_out == ["shop"]
    assert load_installed() == documents


@pytest.mark.medium
def test_package_cannot_displace_another_packages_events(
    site: Path, caplog: pytest.LogCaptureFixture
) -> None:
    package(site, "shop_pkg", {"catalog.yaml": f"{SHOP}events: {{shop.sold: {{brief: Sold}}}}"})
    register(site, "shop_pkg:catalog.yaml")
    mail = SHOP.replace("catalog: shop", "catalog: mail")
    package(site, "mail_pkg", {"catalog.yaml": f"{mail}events: {{shop.sold: {{brief: Told}}}}"})
    register(site, "mail_pkg:catalog.yaml", "mail", "my-mail")

    assert load().documents[-1].name == "shop"
    assert "Skipping catalog 'mail' from my-mail (mail_pkg:catalog.yaml)" in caplog.text


@pytest.mark.thorough
@pytest.mark.parametrize(
    "text",
    [
        f"{SHOP}audience: operators\n",
        SHOP.replace("catalog: shop", "catalog: other"),
        f"{SHOP}events: {{heliograph.process.memory: {{brief: Taken}}}}\n",
    ],
    ids=["unknown key", "other name", "heliograph's own event"],
)
def test_invalid_third_party_catalog_is_skipped_with_a_warning(
    text: str, site: Path, caplog: pytest.LogCaptureFixture
) -> None:
    package(site, "shop_pkg", {"catalog.yaml": text})
    register(site, "shop_pkg:catalog.yaml")

    assert [document.name for document in load().documents] == [
        "gateway",
        "heliograph",
        "hw",
        "modboss",
        "partisan",
    ]
    assert "Skipping catalog 'shop' from my-shop (shop_pkg:catalog.yaml)" in caplog.text
    with pytest.raises(CatalogError):
        load("shop", "heliograph")


@pytest.mark.thorough
def test_catalogs_are_found_in_a_zip_file(tmp_path: Path) -> None:
    """heliograph and a third-party package are in one archive from `python -m zipapp`."""
    program = tmp_path / "program"
    shutil.copytree(Path(heliograph.__file__).parent, program / "heliograph", ignore=NO_BYTECODE)
    shutil.copytree(builtin_folder(), program / "heliograph" / "catalogs", dirs_exist_ok=True)
    package(program, "shop_pkg.data", {"catalog.yaml": SHOP})
    register(program, "shop_pkg.data:catalog.yaml")
    (program / "__main__.py").write_text(
        "import heliograph, heliograph.catalog as c\n"
        "print(c.load().documents[-1].name, heliograph.__version__)\n"
        "print(len(c.load('shop', 'modboss').documents))\n"
    )
    zipapp.create_archive(program, tmp_path / "program.pyz")

    output = run_python(tmp_path / "program.pyz", cwd=Path.cwd())

    assert output == f"shop {heliograph.__version__}\n2\n"


@pytest.mark.medium
def test_zipped_package_can_register_a_catalog(
    site: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    package(site, "shop_pkg.data", {"catalog.yaml": SHOP})
    register(site, "shop_pkg.data:catalog.yaml")
    archive = tmp_path_factory.mktemp("zipped") / "site.zip"
    shutil.make_archive(str(archive.with_suffix("")), "zip", site)
    monkeypatch.setattr(sys, "path", [str(archive), *(p for p in sys.path if p != str(site))])
    importlib.invalidate_caches()

    assert str(installed()["shop"].path) == f"{archive}/shop_pkg/data/catalog.yaml"
    assert load("shop").documents[0].name == "shop"
    assert builtin_folder(archive / "shop_pkg") == archive.parent / "catalogs"
    (archive.parent / "text").write_text("no archive")
    assert builtin_folder(archive.parent / "text" / "pkg") == archive.parent / "catalogs"


@pytest.mark.medium
def test_loaded_catalogs_take_precedence_over_installed_ones() -> None:
    mine = load_text(f"{SHOP}events: {{shop.sold: {{brief: Sold}}}}")
    theirs = load_text(f"{SHOP}events: {{heliograph.process.memory: {{brief: Taken}}}}")
    again = load("modboss").documents

    assert "modboss" in [document.name for document in load_installed([mine])]
    assert "modboss" not in [document.name for document in load_installed(again)]
    with pytest.raises(CatalogError, match="is already declared at"):
        load_installed([theirs])


NO_BYTECODE = shutil.ignore_patterns("__pycache__")


def test_two_broken_registrations_with_one_name_conflict(site: Path) -> None:
    register(site, "missing_a:a.yaml", distribution="a")
    register(site, "missing_b:b.yaml", distribution="b")

    with pytest.raises(CatalogError, match="two installed catalogs are named 'shop': one from a "):
        load("shop")


def test_catalog_registered_twice_is_deduplicated(site: Path) -> None:
    package(site, "shop_pkg", {"catalog.yaml": SHOP})
    register(site, "shop_pkg:catalog.yaml", distribution="a")
    register(site, "shop_pkg:catalog.yaml", distribution="b")

    assert load("shop").documents[0].name == "shop"


def test_catalog_name_must_match_its_registration(site: Path) -> None:
    package(site, "shop_pkg", {"catalog.yaml": SHOP})
    register(site, "shop_pkg:catalog.yaml", "store")

    with pytest.raises(CatalogError) as caught:
        load("store")

    assert str(caught.value) == (
        f"{site}/shop_pkg/catalog.yaml: the catalog is named 'shop', but my-shop "
        "(shop_pkg:catalog.yaml) registers it as 'store'; use the same name in both places"
    )


def test_catalog_may_be_registered_in_a_directory_without_an_init_file(site: Path) -> None:
    package(site, "my_shop.data", {"shop.yaml": SHOP})
    (site / "my_shop" / "data" / "__init__.py").unlink()
    register(site, "my_shop.data:shop.yaml")

    assert load("shop").documents[0].name == "shop"
