"""Results that come back with the next upload cross neither the line to their site, nor that to their lender."""

import hashlib
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.support.flaky_link import FlakyLink, run_flaky_link
from tests.support.live.gpu_lending import IMAGE
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site
from workers.storage.files.inputs import KEPT_MIN_BYTES
from workers.storage.volume.folders import measure_folder_bytes

pytestmark = pytest.mark.timeout(600)
SMALL_BYTES = 120_000
# The messages of one run, and its list of files.
MESSAGES_BYTES = SMALL_BYTES
WRITE = f"""
mkdir -p out; find out -type f -exec md5sum {{}} +
head -c $2 /dev/urandom > out/$1.pt
for name in a b; do head -c {SMALL_BYTES} /dev/urandom > out/$name$1.pkl; done
"""


@dataclass(frozen=True)
class Homes:
    """A person's site and its lender, each behind a relay that counts. The person's commands have their own."""

    person: Site
    lender: Site
    command_link: FlakyLink
    site_link: FlakyLink
    lender_link: FlakyLink

    def run(self, name: str, size: int) -> tuple[int, int]:
        """Let a job check the earlier results and add some. Return the bytes that reach the site and the lender."""
        to_site, to_lender = self.command_link.to_site, (self.lender_link.to_site, self.site_link.from_site)
        for sizes in (to_site, *to_lender):
            sizes.clear()
        Path("out/b-notes").write_text(name)  # an edit between the small results
        expected = {f"{hashlib.md5(file.read_bytes()).hexdigest()}  {file}" for file in Path("out").iterdir()}
        options = ("--yes", "--cpu", "0.5", "--upload", ".", "--include", "out", "--results", "out")
        output = self.person.cli(
            "run", *options, IMAGE, "--", "sh", "-ec", WRITE, "-", name, str(size)
        ).stdout
        assert set(output.splitlines()) == expected
        counts = sum(to_site), sum(map(sum, to_lender))
        wait_for(
            lambda: not any(self.lender.home.glob("work/volumes/*/.files/bundles/*/transient")),
            what="the lender to free the results",
            timeout_s=60,
        )
        return counts


@contextmanager
def run_site_behind_link() -> Iterator[tuple[Site, FlakyLink]]:
    port = find_free_port()
    with (
        run_flaky_link(f"http://127.0.0.1:{port}") as link,
        running_site({"DMS_ADVERTISE": link.url, "DMS_P2P": "off"}, start=False, migrated=True) as site,
    ):
        site.up("--port", str(port))
        yield site, link


@pytest.fixture
def homes() -> Iterator[Homes]:
    require("docker")
    with ExitStack() as stack:
        (lender, lender_link), (site, site_link) = (stack.enter_context(run_site_behind_link()) for _ in "ab")
        lender.cli("machines", "onboard")
        site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        link = stack.enter_context(run_flaky_link(site.url))
        person = replace(site, environment={"DMS_URL": link.url, "DMS_TOKEN": site.token})
        yield Homes(person, lender, link, site_link, lender_link)


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "out").mkdir()
    monkeypatch.chdir(tmp_path)


def test_results_do_not_travel_back(homes: Homes) -> None:
    """The first runs have a small project, and the last ones a folder that the lender keeps."""
    Path("data").write_bytes(os.urandom(4 * MESSAGES_BYTES))
    assert min(homes.run("1", 2 * SMALL_BYTES)) > 4 * MESSAGES_BYTES
    for name, size in (("2", KEPT_MIN_BYTES), ("3", 1 << 20), ("4", 1)):
        assert max(homes.run(name, size)) < MESSAGES_BYTES

    (files,) = homes.lender.home.glob("work/volumes/*-*/.files")
    assert (
        measure_folder_bytes(files)
        < KEPT_MIN_BYTES
        < measure_folder_bytes(files.with_name(".job-cache") / "results")
    )
    homes.lender.cli("lending", "clear-caches")
    to_site, to_lender = homes.run("5", 1)
    assert to_site < MESSAGES_BYTES < KEPT_MIN_BYTES < to_lender
