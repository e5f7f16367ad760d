# SPDX-License-Identifier: Apache-2.0
"""The live page's catalog view shows the alert of a scheduled span."""

import pytest

from heliograph.apps.collect._page import ReceivedPage
from heliograph.apps.collect._receiver import Address
from heliograph.web._page import live_page

pytestmark = pytest.mark.slow

CATALOG = """
catalog: mill
version: 1.0.0
brief: Jobs
fields: {task: {type: string, brief: Task}}
spans:
  mill.job:
    brief: A job
    metadata: [task]
    schedule: {keep: {task: dump}, every: 1d, retired: {job: old}}
"""


@pytest.fixture
def mill_catalog(tmp_path, monkeypatch):
    """Install the catalog, although the page only loads its catalogs once per process."""
    (tmp_path / "mill.yaml").write_text(CATALOG)
    monkeypatch.setenv("HELIOGRAPH_CATALOGS", str(tmp_path / "mill.yaml"))
    live_page._load_catalogs.cache_clear()
    yield
    live_page._load_catalogs.cache_clear()


@pytest.mark.usefixtures("mill_catalog")
def test_scheduled_span_is_found_by_its_alert(chromium):
    with ReceivedPage(Address("127.0.0.1", 0)) as received, chromium.page(received.url) as page:
        page.wait("document.querySelectorAll('#entry-list button').length > 0")
        page.click("nav [href='#catalog']")
        page.do("document.querySelector('#catalog-search').value = 'MillJobOverdue'")
        page.do("document.querySelector('#catalog-search').dispatchEvent(new Event('input'))")
        page.do("document.querySelector('#entry-list button').click()")
        page.wait("document.querySelector('#entry h3')?.textContent === 'mill.job'")

        for term in ("MillJobOverdue", "1d + 2h", 'task is "dump"', 'unless job is "old"'):
            assert term in page.text("#entry")
        assert page.errors == []
