"""The pair of sites, and a browser that can open both."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import Browser

from tests.e2e.browser import run_chromium
from tests.support.live.timers import COPY_TIMERS
from tests.support.require import require
from tests.support.site import Site, running_site

# An empty DMS_P2P is the default: the libp2p host starts when it is needed.
SETTINGS = COPY_TIMERS | {
    "DMS_P2P": "",
    "DMS_ALLOCATION_SAMPLE_S": "3",
    "DMS_JOB_REPORT_S": "2",
}


@pytest.fixture(scope="package")
def libp2p_imported(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The file that appears when a process of the pair imports libp2p. The modules beside it hide the real ones."""
    marker = tmp_path_factory.mktemp("hidden") / "imported"
    for name in ("libp2p", "multiaddr"):
        marker.with_name(f"{name}.py").write_text(f"open({str(marker)!r}, 'w').close()")
    return marker


@pytest.fixture(scope="package")
def sites(libp2p_imported: Path) -> Iterator[tuple[Site, Site]]:
    """A site that offers nothing, and its lender, which listens with a certificate that it has made itself."""
    for name in ("assets", "bwrap", "docker"):
        require(name)
    settings = SETTINGS | {"PYTHONPATH": str(libp2p_imported.parent)}
    lender_settings = settings | {"DMS_SITE_NAME": "lender", "DMS_TLS": "self"}
    with (
        running_site(settings, start=False, migrated=True) as site,
        running_site(lender_settings, start=False, migrated=True) as lender,
    ):
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(Site.up, (site, lender)))
        lender.cli("machines", "onboard")
        site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        yield site, lender


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """A browser that accepts the lender's certificate."""
    with run_chromium("--ignore-certificate-errors") as running:
        yield running
