"""Services, logs and revocations also work through the relay, and the connection repairs itself."""

import re
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from tests.support.connections import REPAIR_TIMEOUT_S, is_answered, wait_for_connection
from tests.support.homes import Homes, Terminal, open_terminal
from tests.support.live.ssh import Computer, check_commands
from tests.support.multisite.revocations import grant_and_revoke, read_revocations
from tests.support.services import wait_for
from tests.support.testbed import BedSite

pytestmark = pytest.mark.timeout(600)
IMAGE = "dms.local/base:1"
SERVER = "mkdir /tmp/www; cp /etc/hostname /tmp/www/index.html; exec httpd -f -p 8000 -h /tmp/www"
COUNTER = 'trap exit TERM; n=0; while :; do n=$((n + 1)); echo "line $n"; sleep 0.2; done'


@pytest.fixture
def laptop(homes: Homes) -> Iterator[BedSite]:
    """The test runs on the laptop's machine."""
    with homes.laptop.site.inside.entered():
        yield homes.laptop.site


@pytest.fixture
def lender(homes: Homes) -> BedSite:
    return homes.lenders[1].site


def run_on_lender(laptop: BedSite, lender: BedSite, *arguments: str) -> str:
    return laptop.cli("run", "--on", lender.name, "--cpu", "0.1", *arguments).stdout.strip()


def list_line_numbers(output: str) -> list[int]:
    return [int(number) for number in re.findall(r"^line (\d+)\n", output, re.MULTILINE)]


def expect_complete_log(homes: Homes, job_id: str, terminal: Terminal) -> None:
    """Wait for a line that is written after this call. No line before it may be missing or doubled."""
    written = list_line_numbers(homes.wait_for_attempt(job_id).wait_for_output("line 1\n"))
    terminal.wait_for_output(f"line {written[-1] + 1}\n", timeout_s=REPAIR_TIMEOUT_S)
    numbers = list_line_numbers(terminal.screen.read_text())
    assert numbers == list(range(1, len(numbers) + 1))


def test_service_is_reached_by_exec_ssh_and_its_web_address(
    homes: Homes, laptop: BedSite, lender: BedSite, tmp_path: Path
) -> None:
    run_on_lender(laptop, lender, "-d", "--name", "web", "--sleep-after", "1h", IMAGE, "sh", "-c", SERVER)
    homes.wait_until_running(laptop.json("show", "web")["id"])

    done = laptop.cli(
        "exec", "web", "--", "sh", "-c", "cat; cat /etc/hostname >&2; exit 7", stdin="a", check=False
    )
    assert (done.stdout, done.returncode) == ("a", 7)

    check_commands(Computer.of(laptop, tmp_path), "web.dms")

    address = httpx.URL(laptop.json("deployments", "publish", "web", "8000", "--to", "everybody")["address"])
    page = httpx.get(laptop.url, headers={"Host": address.netloc.decode()}, trust_env=False, timeout=60)
    assert page.text == done.stderr
    laptop.cli("stop", "web", "--grace", "0")


def test_revocation_reaches_the_other_site(laptop: BedSite, lender: BedSite) -> None:
    revocation = grant_and_revoke(lender)

    wait_for(lambda: revocation in read_revocations(laptop), what="the revocation", timeout_s=60)


def test_log_continues_after_new_addresses_an_outage_of_the_relay_and_a_crash(
    homes: Homes, laptop: BedSite, lender: BedSite, tmp_path: Path
) -> None:
    bed, job_id = homes.laptop.bed, run_on_lender(laptop, lender, "-d", IMAGE, "sh", "-c", COUNTER)
    homes.wait_until_running(job_id)
    with open_terminal(homes.laptop, tmp_path, "logs", job_id, "--follow") as terminal:
        expect_complete_log(homes, job_id, terminal)

        bed.cli("relay", "stop")
        for site in (laptop, lender):
            bed.cli("readdress", site.name)
        is_cut_off = not is_answered(laptop, lender)
        bed.cli("relay", "start")
        assert is_cut_off
        expect_complete_log(homes, job_id, terminal)

        bed.cli("kill", lender.name)
        bed.cli("start", lender.name)
        expect_complete_log(homes, job_id, terminal)
    wait_for_connection(laptop, lender, "relayed")
