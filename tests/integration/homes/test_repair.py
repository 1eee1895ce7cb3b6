"""The connection between two homes repairs itself, and nobody has to type anything for that."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from tests.support.connections import REPAIR_TIMEOUT_S, is_answered, pool_sites, wait_for_connection
from tests.support.homes import Attempt, Homes, Terminal, open_terminal, pool_homes_behind_routers
from tests.support.rotation import rotate
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(600)
COUNTER = 'n=0; while :; do n=$((n + 1)); echo "line $n"; sleep 0.2; done'
# QUIC gives a silent connection up after 30 s.
LONG_SILENCE_LINES = 200


@contextmanager
def suspend(site: BedSite) -> Iterator[None]:
    """Stop all processes of the site during the block."""
    supervisor = psutil.Process(site.document["pid"])
    processes = [supervisor, *supervisor.children(recursive=True)]
    try:
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.suspend()
        yield
    finally:
        for process in reversed(processes):
            with suppress(psutil.NoSuchProcess):
                process.resume()


def list_line_numbers(output: str) -> list[int]:
    return [int(number) for number in re.findall(r"^line (\d+)\n", output, re.MULTILINE)]


@dataclass(frozen=True)
class FollowedLog:
    """`logs --follow` of a job that counts. The job is watched at its engine, which needs no connection."""

    attempt: Attempt
    terminal: Terminal

    def wait_until_it_continues(self) -> None:
        """Wait for a line that is written after this call. No line before it may be missing or doubled."""
        self.terminal.wait_for_output(f"line {self._count_lines() + 1}\n", timeout_s=REPAIR_TIMEOUT_S)
        numbers = list_line_numbers(self.terminal.screen.read_text())
        assert numbers == list(range(1, len(numbers) + 1))

    def wait_until_connection_has_timed_out(self) -> None:
        self.attempt.wait_for_output(f"line {self._count_lines() + LONG_SILENCE_LINES}\n")

    def _count_lines(self) -> int:
        return list_line_numbers(self.attempt.wait_for_output("line 1\n"))[-1]


@pytest.fixture(scope="class")
def homes() -> Iterator[Homes]:
    with pool_homes_behind_routers("symmetric,symmetric", {}) as homes:
        homes.laptop.site.cli("run", "--detach", "--name", "counter", "dms.local/base:1", "sh", "-c", COUNTER)
        yield homes


@pytest.fixture
def log(homes: Homes, tmp_path: Path) -> Iterator[FollowedLog]:
    attempt = homes.wait_for_attempt(homes.wait_for_job())
    with open_terminal(homes.laptop, tmp_path, "logs", "counter", "--follow") as terminal:
        log = FollowedLog(attempt, terminal)
        log.wait_until_it_continues()
        yield log


class TestRelayedConnection:
    """The laptop follows the log of a job behind another symmetric NAT."""

    def test_log_continues_after_both_addresses_have_changed(self, homes: Homes, log: FollowedLog) -> None:
        bed = homes.laptop.bed
        for site in bed.sites:
            bed.cli("readdress", site.name)

        log.wait_until_it_continues()
        wait_for_connection(*bed.sites, "relayed")

    def test_log_continues_after_an_outage_of_the_relay(self, homes: Homes, log: FollowedLog) -> None:
        bed = homes.laptop.bed
        bed.cli("relay", "stop")
        log.wait_until_connection_has_timed_out()
        assert not is_answered(*bed.sites)
        bed.cli("relay", "start")

        log.wait_until_it_continues()
        wait_for_connection(*bed.sites, "relayed")

    def test_log_continues_after_a_suspend_of_the_laptop(self, homes: Homes, log: FollowedLog) -> None:
        with suspend(homes.laptop.site):
            log.wait_until_connection_has_timed_out()

        log.wait_until_it_continues()
        wait_for_connection(*homes.laptop.bed.sites, "relayed")

    def test_log_continues_after_the_lenders_site_has_crashed(self, homes: Homes, log: FollowedLog) -> None:
        bed, (lender,) = homes.laptop.bed, homes.lenders
        bed.cli("kill", lender.name)
        bed.cli("start", lender.name)

        log.wait_until_it_continues()
        wait_for_connection(*bed.sites, "relayed")


@pytest.fixture(scope="class")
def pooled_bed() -> Iterator[Bed]:
    with create_testbed("--homes", "upnp,nat", "--no-docker") as bed:
        pool_sites(*bed.sites)
        yield bed


class TestDirectConnection:
    """One router forwards a port over UPnP, and the other is an ordinary NAT."""

    @pytest.fixture
    def bed(self, pooled_bed: Bed) -> Bed:
        pooled_bed.cli("relay", "start")
        wait_for_connection(*pooled_bed.sites, "direct")
        return pooled_bed

    def test_connection_survives_the_loss_of_the_relay(self, bed: Bed) -> None:
        first, second = bed.sites
        bed.cli("relay", "stop")

        assert is_answered(first, second) and is_answered(second, first)

    @pytest.mark.parametrize("name", rotate(["site1", "site2"], 1, others=pytest.mark.soak))
    def test_connection_returns_after_a_restart_without_the_relay(self, bed: Bed, name: str) -> None:
        bed.cli("relay", "stop")
        bed.cli("kill", name)
        bed.cli("start", name)

        wait_for_connection(*bed.sites, "direct")

    def test_connection_returns_after_one_address_change_without_the_relay(self, bed: Bed) -> None:
        bed.cli("relay", "stop")
        bed.cli("readdress", "site2")

        wait_for_connection(*bed.sites, "direct")

    def test_sites_find_each_other_through_the_relay_after_both_addresses_have_changed(
        self, bed: Bed
    ) -> None:
        # A site that starts during an outage must still tell the other one its relay.
        bed.cli("relay", "stop")
        for site in bed.sites:
            bed.cli("kill", site.name)
            bed.cli("start", site.name)
        wait_for_connection(*bed.sites, "direct")

        for site in bed.sites:
            bed.cli("readdress", site.name)
        bed.cli("relay", "start")

        wait_for_connection(*bed.sites)
