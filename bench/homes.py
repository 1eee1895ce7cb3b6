"""Sites for measurements in the homes of a test-bed, which is the only place where they may start an iroh endpoint."""

import json
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from bench.site import BenchSite
from dmsweb.testbed import bed, site
from dmsweb.testbed.rules import LinkConditions, MachineLayout, list_all_pairs, parse_homes
from dmsweb.testbed.shell import build_netns_prefix, run_program
from dmsweb.testbed.state import BedState
from tests.support.namespaces import Namespace


class HomeSite(BenchSite):
    """A running site in a home. Its commands run on its machine; other requests need `namespace.entered()`."""

    def __init__(self, testbed: BedState, machine: MachineLayout) -> None:
        super().__init__(machine.home, testbed.find_release(machine))
        self.testbed, self.machine, self.namespace = testbed, machine, Namespace(machine.netns)

    def build_command(self, arguments: tuple[str, ...]) -> tuple[list[str], Mapping[str, str]]:
        """Return the command line and the environment of `./dms ARGUMENTS` on the site's machine."""
        environment = site.build_home_environment(self.machine, self.code)
        return site.build_home_command(self.machine, arguments, self.code), environment

    def pool_with(self, other: HomeSite, *options: str) -> None:
        """Invite the other site. Both commands get the options."""
        link = json.loads(self.cli("machines", "invite", "--pool", "--json", *options))["Link"]
        other.cli("machines", "join", link, "--yes", *options)


@contextmanager
def start_homes(
    kinds: str, *, delay_ms: float = 0, rate_mbit: int = 0, release: str = "", older: int = 0
) -> Iterator[list[HomeSite]]:
    """Give a site in each kind of home. The delay is one way, and the last `older` sites run the `release`."""
    homes = parse_homes(kinds)
    with tempfile.TemporaryDirectory(prefix="dms-bench-") as name:
        state = bed.create_testbed(
            Path(name),
            len(homes),
            engines=True,
            delay_ms=delay_ms,
            report=lambda text: print(text, file=sys.stderr),
            revision=release,
            older=older,
            homes=homes,
        )
        try:
            if rate_mbit:
                _limit_rate(state, rate_mbit)
            yield [HomeSite(state, machine) for machine in state.plan.sites]
        finally:
            bed.remove_testbed(Path(name))


def slow_down_lines(state: BedState, *, delay_ms: float, rate_mbit: int) -> None:
    """Delay and limit the lines of homes that have started without limits, to receive much data first."""
    pairs = list_all_pairs(machine.name for machine in state.plan.sites)
    bed.apply_links(state, LinkConditions().with_delay(pairs, delay_ms))
    _limit_rate(state, rate_mbit)


def _limit_rate(state: BedState, rate_mbit: int) -> None:
    """Limit each cable at the hub. On the sender's own interface, the kernel would slow TCP down without any loss."""
    bucket = ("tbf", "rate", f"{rate_mbit}mbit", "burst", "64kb", "latency", "50ms")
    for machine in state.plan.cabled_machines:
        run_program(
            *build_netns_prefix(state.plan.hub), "tc", "qdisc", "add", "dev", machine.name, "root", *bucket
        )
