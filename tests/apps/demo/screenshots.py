# SPDX-License-Identifier: Apache-2.0
"""Retakes the manual's screenshots of the gateway's page.

`python -m tests.apps.demo.screenshots docs/images` captures a sample plant with problems, and then
the running demo. It needs Chromium, and `pngquant` to reduce the number of colors.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.apps.demo.browser import Browser, Page
from tests.apps.gateway.page.sample_plants import sample_plant, serve_plant
from tests.support.page_tokens import read_link


def main(directory: Path) -> None:
    """Write both screenshots to `directory`."""
    program = shutil.which("chromium")
    assert program is not None, "chromium is not installed (Debian package chromium)"
    with (
        tempfile.TemporaryDirectory() as profile,
        closing(Browser(Path(program), Path(profile))) as browser,
    ):
        with (
            serve_plant(sample_plant(30, trouble=True)) as url,
            browser.page(url, height=930) as page,
        ):
            page.wait("document.querySelector('#needs')")
            _save_screenshot(page, directory / "plant-page.png")
        _capture_demo(browser, directory / "demo-page.png")


def _capture_demo(browser: Browser, path: Path) -> None:
    command = [sys.executable, "-m", "heliograph", "demo", "--headless", "--seconds", "120"]
    with subprocess.Popen(
        [*command, "--web", "127.0.0.1:0"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        encoding="utf-8",
    ) as demo:
        assert demo.stdout is not None
        try:
            announcement = next(line for line in demo.stdout if "The page is at" in line)
            with browser.page(read_link(announcement), height=690) as page:
                page.wait("document.querySelector('.gateways .gone')")
                page.wait("document.querySelector('#told').textContent.includes('was killed')")
                page.wait("document.querySelectorAll('.card .main b').length === 6")
                # Near the limit, the alarm may be a second ahead of another gateway's value.
                page.wait("document.querySelector('.card .main b').textContent < 68")
                _save_screenshot(page, path)
        finally:
            demo.terminate()
            demo.communicate()


def _save_screenshot(page: Page, path: Path) -> None:
    path.write_bytes(page.picture())
    command = ["pngquant", "--force", "--speed=1", "--strip", "--ext=.png", "128", str(path)]
    subprocess.run(command, check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
