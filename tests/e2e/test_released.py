"""What the last release promised: its home opens whole, and programs written against it keep running.

The shared data holds a kit of each release, with its homes and its programs.
"""

import fcntl
import json
import subprocess
import sys
import tarfile

import pytest

from tests.support.live.release_checks import CHECK_S, run_release_check
from tests.support.releases import V0_7, get_release_kit
from tests.support.site import running_site

# The kit's home grows older, and a site rightly deletes what is old.
KEEP_EVERYTHING = {
    f"DMS_{name}_S": "1000000000"
    for name in (
        *("DEPLOYMENT_KEPT", "EVENT_RETENTION", "AUDIT_KEPT", "LOG_KEPT"),
        *("FILES_KEPT", "IMAGE_KEPT", "JOB_CACHE_KEPT", "RESULTS_LATE"),
    )
}


def list_losses(stored, found, path="home"):
    """Return the paths in `stored` that `found` lacks, or at which it differs. It may have more members and rows."""
    if isinstance(stored, dict) and isinstance(found, dict):
        return [loss for key in stored for loss in list_losses(stored[key], found.get(key), f"{path}/{key}")]
    if isinstance(stored, list) and stored and isinstance(stored[0], dict):
        return [f"{path}: {row}" for row in stored if all(list_losses(row, other) for other in found)]
    return [] if stored == found else [f"{path}: {stored!r} is now {found!r}"]


@pytest.mark.ci
def test_home_of_the_last_release_opens_with_all_its_data() -> None:
    kit = get_release_kit(V0_7)
    environment = {**KEEP_EVERYTHING, "DMS_FIREWALL": "off", "DMS_P2P": "off"}
    with (kit / "home.tar.gz").open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # as the kit's own check does, which runs a site with the same key
        with running_site(environment, start=False) as site, tarfile.open(fileobj=file) as archive:
            archive.extractall(site.home.parent, filter="fully_trusted")
            (site.home.parent / "lab").rename(site.home)
            site.up()
            command = [sys.executable, "-B", kit / "describe_home.py", site.url, kit / "home.json"]
            found = json.loads(subprocess.check_output(command))
    assert list_losses(json.loads((kit / "home.json").read_text()), found) == []


@pytest.mark.ci
@pytest.mark.timeout(CHECK_S + 60)
def test_interfaces_of_the_last_release_stay_compatible() -> None:
    run_release_check(V0_7, "surface", "rest", "cli", "api")


@pytest.mark.timeout(CHECK_S + 60)
def test_client_of_the_last_release_works_with_this_site() -> None:
    run_release_check(V0_7, "wheel")
