"""Everything between two sites works after `up`, `machines invite` and `machines join`, whoever invited."""

import hashlib
import random
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from tests.support.connections import list_tracebacks, pool_sites, wait_for_connection
from tests.support.live.ssh import Computer, check_commands
from tests.support.multisite.revocations import grant_and_revoke, read_revocations
from tests.support.multisite.volumes import list_volume_folders
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from tests.support.trees import MIB

pytestmark = pytest.mark.timeout(600)
IMAGE = "dms.local/base:1"
BLOB = random.Random(102).randbytes(6 * MIB)
DIGEST = hashlib.md5(BLOB).hexdigest()
SERVER = "mkdir /tmp/www; hostname >/tmp/www/index.html; echo serving; exec httpd -f -p 8000 -h /tmp/www"


@dataclass(frozen=True)
class Roles:
    borrower: BedSite
    lender: BedSite

    def run_on_lender(self, *arguments: str) -> str:
        """Return the output of `run`."""
        return self.borrower.cli("run", "--on", self.lender.name, "--cpu", "0.1", *arguments).stdout


@pytest.fixture(
    scope="module",
    params=rotate(["one network without a relay", "two symmetric NATs"], 1, others=pytest.mark.soak),
)
def bed(request: pytest.FixtureRequest) -> Iterator[Bed]:
    has_relay = request.param == "two symmetric NATs"
    with create_testbed("--homes", "symmetric,symmetric" if has_relay else "nat,same") as running:
        if not has_relay:
            running.cli("relay", "stop")
        for site in running.sites:
            site.cli("machines", "onboard")
        pool_sites(*running.sites, consent="anywhere" if has_relay else "direct")
        wait_for_connection(*running.sites, "relayed" if has_relay else "direct")
        yield running
        assert [line for site in running.sites for line in list_tracebacks(site)] == []


@pytest.fixture(params=rotate(["inviter lends", "inviter borrows"], 1, others=pytest.mark.soak))
def roles(bed: Bed, request: pytest.FixtureRequest) -> Iterator[Roles]:
    """The test runs on the borrower's machine."""
    inviter, joiner = bed.sites
    roles = Roles(joiner, inviter) if request.param == "inviter lends" else Roles(inviter, joiner)
    with roles.borrower.inside.entered():
        yield roles


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (folder := tmp_path / "project").mkdir()
    (folder / "blob").write_bytes(BLOB)
    return folder


def test_upload_reaches_the_job_and_its_log_and_results_come_back(
    roles: Roles, project: Path, tmp_path: Path
) -> None:
    script = "md5sum blob; mkdir out; cat blob blob >out/twice"
    results = f"out:{tmp_path / 'out'}"

    output = roles.run_on_lender("--upload", str(project), "--results", results, IMAGE, "sh", "-c", script)

    assert output.split() == [DIGEST, "blob"]
    assert (tmp_path / "out/twice").read_bytes() == 2 * BLOB


def test_dataset_is_mounted_on_the_lent_machine(roles: Roles, project: Path) -> None:
    name = f"scans-of-{roles.borrower.name}"
    roles.borrower.cli("volumes", "sync", str(project), name)
    roles.borrower.cli("volumes", "publish", name, "--lent-machines", "--wait")

    output = roles.run_on_lender("--dataset", f"{name}:/data", IMAGE, "md5sum", "/data/blob")

    assert output.split() == [DIGEST, "/data/blob"]


def test_service_is_reached_by_logs_exec_ssh_and_its_web_address(roles: Roles, tmp_path: Path) -> None:
    borrower = roles.borrower
    roles.run_on_lender("--detach", "--name", "web", "--sleep-after", "1h", IMAGE, "sh", "-c", SERVER)
    wait_for(
        lambda: any(row["status"] == "Running" for row in borrower.read("/deployments/")["items"]),
        what="the service",
        timeout_s=60,
    )
    wait_for(
        lambda: "serving" in borrower.cli("logs", "web", check=False).stdout, what="the log", timeout_s=60
    )

    done = borrower.cli("exec", "web", "--", "sh", "-c", "cat; hostname >&2; exit 7", stdin="a", check=False)
    assert (done.stdout, done.returncode) == ("a", 7)

    check_commands(Computer.of(borrower, tmp_path), "web.dms")

    address = httpx.URL(
        borrower.json("deployments", "publish", "web", "8000", "--to", "everybody")["address"]
    )
    page = httpx.get(borrower.url, headers={"Host": address.netloc.decode()}, trust_env=False, timeout=60)
    assert page.text == done.stderr
    borrower.cli("delete", "web", "--stop")


def test_volume_is_copied_to_the_other_site(roles: Roles, project: Path) -> None:
    name = f"notes-of-{roles.borrower.name}"
    roles.borrower.cli("volumes", "sync", str(project), name)

    roles.borrower.cli("volumes", "copy", name, "--to", roles.lender.name, "--wait")

    (copy,) = list_volume_folders(roles.lender, name)
    assert (copy / "blob").read_bytes() == BLOB


def test_both_sites_sign_a_statement(roles: Roles) -> None:
    roles.run_on_lender(IMAGE, "sleep", "2")

    number = roles.lender.json("costs", "close", roles.borrower.did)["ID"]

    def has_both_signatures() -> bool:
        ours, theirs = (
            site.cli("costs", "show", number, "--signed", check=False)
            for site in (roles.borrower, roles.lender)
        )
        return ours.returncode == 0 and ours.stdout == theirs.stdout

    wait_for(has_both_signatures, what="the same signed statement on both sites", timeout_s=60)


def test_revocation_reaches_the_other_site(roles: Roles) -> None:
    revocation = grant_and_revoke(roles.lender)

    wait_for(lambda: revocation in read_revocations(roles.borrower), what="the revocation", timeout_s=60)
