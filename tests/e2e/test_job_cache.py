"""Each person of a borrowing site has a cache on the lender, who sees it. Both can clear it."""

from dataclasses import replace

import pytest

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.live.gpu_lending import IMAGE
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(600)
MB = 1_000_000
DOWNLOAD = (
    'if [ -e "$HF_HUB_CACHE/model" ]; then echo cached; else echo downloads; '
    f'mkdir -p "$HF_HUB_CACHE" && head -c {3 * MB} /dev/urandom > "$HF_HUB_CACHE/model"; fi'
)


def run_download(site: Site) -> str:
    return site.cli("run", "--yes", "--cpu", "0.1", IMAGE, "sh", "-c", DOWNLOAD).stdout.strip()


def wait_for_cached_megabytes(lender: Site, megabytes: int) -> None:
    def read_megabytes() -> int:
        disks = lender.ask("/dms/node/onboarding/lending/status")["Disk"]
        return int(sum(disk["CachesBytes"] for disk in disks)) // MB

    wait_for(lambda: read_megabytes() == megabytes, what=f"{megabytes} MB of caches", timeout_s=30)


def test_people_have_separate_caches_which_they_and_the_lender_clear() -> None:
    require("docker")
    with running_site({"DMS_DISK_CHECK_S": "1"}) as lender, running_site() as ann:
        lender.cli("machines", "onboard")
        ann.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        ann.cli("people", "add", "bob", "--role", "deployer")
        login = {"DMS_URL": ann.url, "DMS_TOKEN": ann.json("people", "token", "bob")["token"]}
        bob = replace(ann, environment={**ann.environment, **login})
        bob.cli("costs", "accept-site", lender.document["did"])

        assert [run_download(person) for person in (ann, ann, bob)] == ["downloads", "cached", "downloads"]
        wait_for_cached_megabytes(lender, 6)
        assert "caches 5.7" in lender.cli("lending").stdout

        node = lender.ask("/dms/node/volume/list")["Volumes"][0]["Peer"]  # both have the same host name
        assert "is deleted" in bob.cli("volumes", "delete", ".job-cache", "--node", node).stdout
        assert [run_download(person) for person in (ann, bob)] == ["cached", "downloads"]
        wait_for_cached_megabytes(lender, 6)

        assert lender.cli("lending", "clear-caches").stdout.startswith("cleared 5.7")
        assert run_download(ann) == "downloads"
        wait_for_cached_megabytes(lender, 3)

        with run_chromium() as browser, open_window(browser, lender) as owner:
            log_in(owner)
            page = owner.open("/lending/")
            page.get_by_role("button", name="Clear caches").click()
            page.get_by_text("Cleared 2.").wait_for()
        wait_for(lambda: not list(lender.home.glob("work/volumes/*/*/0")), what="the removal", timeout_s=30)

        assert [run_download(lender) for _ in range(2)] == ["downloads", "cached"]
        wait_for(lambda: ".job-cache" in lender.cli("volumes", "list").stdout, what="its row", timeout_s=30)
        lender.cli("volumes", "delete", ".job-cache", "--yes")
        assert run_download(lender) == "downloads"
