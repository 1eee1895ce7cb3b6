"""A site of release 0.5 pools over HTTPS with a site that also has an endpoint."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.connections import pool_sites, wait_for_connection
from tests.support.releases import V0_5, get_release_source
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = [pytest.mark.xdist_group("homes-release"), pytest.mark.timeout(600)]


@pytest.fixture
def bed() -> Iterator[Bed]:
    """A site behind a NAT, and two with HTTPS addresses, of which the second runs 0.5."""
    with create_testbed(
        "--homes", "symmetric,public,public", "--release", f"{get_release_source(V0_5)}:1"
    ) as running:
        for site in running.sites[1:]:
            site.cli("site", "down")
            site.environment |= {"DMS_TLS": "self"}
            site.up("--bind", site.address)
        for site in running.sites:
            site.cli("machines", "onboard")
        yield running


def assert_upload_runs(borrower: BedSite, lender: BedSite, folder: Path) -> None:
    (folder / "greeting").write_text(greeting := f"from {borrower.name} to {lender.name}")
    options = ("--on", lender.name, "--upload", str(folder))
    assert borrower.cli("run", *options, "dms.local/base:1", "cat", "greeting").stdout.strip() == greeting


def test_older_site_stays_in_the_pool_when_the_endpoint_starts(bed: Bed, tmp_path: Path) -> None:
    at_home, current, older = bed.sites
    current.cli("machines", "join", older.json("machines", "invite", "--pool")["Link"], "--yes")

    pool_sites(current, at_home)

    wait_for_connection(current, older)
    for borrower, lender in ((older, current), (current, older), (current, at_home)):
        assert_upload_runs(borrower, lender, tmp_path)


def test_older_site_redeems_a_link_that_also_names_an_endpoint(bed: Bed, tmp_path: Path) -> None:
    _, current, older = bed.sites
    link = current.json("machines", "invite", "--pool", "--connect", "anywhere")["Link"]

    older.cli("machines", "join", link, "--yes")

    for borrower, lender in ((older, current), (current, older)):
        assert_upload_runs(borrower, lender, tmp_path)
