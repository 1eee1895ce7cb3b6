"""Uploads, results and datasets travel between two sites as streams."""

import hashlib
import random

import pytest

from tests.support.live.operations import IMAGE

pytestmark = pytest.mark.xdist_group("lending")
CONTENT = random.Random(5).randbytes(6 << 20)


def count_served_downloads(site) -> int:
    return site.log("web").count("WebSocket /ws/site/download/")


def test_files_travel_and_a_published_volume_does_not_travel_back(sites, tmp_path):
    site, lender = sites
    (project := tmp_path / "project").mkdir()
    (project / "input").write_bytes(CONTENT)
    by_site, by_lender = map(count_served_downloads, sites)

    def run(script, *options):
        return site.cli("run", "--yes", "--on", "lender", *options, IMAGE, "--", "sh", "-c", script).stdout

    files = ("--upload", str(project), "--results", f"out:{tmp_path / 'out'}", "-v", "made:/made")
    run("tail -c +2 input | tee out >/made/model", *files)
    assert (tmp_path / "out").read_bytes() == CONTENT[1:]
    assert count_served_downloads(site) == by_site + 1
    assert count_served_downloads(lender) > by_lender

    site.cli("volumes", "publish", "made", "--lent-machines", "--wait")
    assert hashlib.md5(CONTENT[1:]).hexdigest() in run("md5sum /data/model", "--dataset", "made:/data")
    assert count_served_downloads(site) == by_site + 1
