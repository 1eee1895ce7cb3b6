"""Uploads and results travel between two sites as streams."""

import random

import pytest

from tests.support.live.operations import IMAGE

pytestmark = pytest.mark.xdist_group("lending")
CONTENT = random.Random(5).randbytes(6 << 20)


def count_served_downloads(site) -> int:
    return site.log("web").count("WebSocket /ws/site/download/")


def test_upload_and_results_travel_as_streams(sites, tmp_path):
    site, lender = sites
    (project := tmp_path / "project").mkdir()
    (project / "input").write_bytes(CONTENT)
    by_site, by_lender = map(count_served_downloads, sites)

    options = ("--on", "lender", "--upload", str(project), "--results", f"out:{tmp_path / 'out'}")
    site.cli("run", "--yes", *options, IMAGE, "--", "sh", "-c", "tail -c +2 input >out")

    assert (tmp_path / "out").read_bytes() == CONTENT[1:]
    assert count_served_downloads(site) == by_site + 1
    assert count_served_downloads(lender) > by_lender
