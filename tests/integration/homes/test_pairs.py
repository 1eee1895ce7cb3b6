"""Every kind of home connects to every kind, and directly where the routers allow it."""

from collections.abc import Iterator, Mapping
from itertools import combinations_with_replacement

import pytest

from tests.support.connections import pool_sites, wait_for_connection
from tests.support.rotation import rotate
from tests.support.testbed import BedSite, create_testbed

pytestmark = pytest.mark.timeout(900)
KINDS = ("public", "upnp", "nat", "symmetric", "no-udp")
PAIRS = list(combinations_with_replacement(KINDS[::-1], 2))
UDP_PORT = "40000"
Homes = Mapping[str, tuple[BedSite, BedSite]]


@pytest.fixture(scope="module")
def homes() -> Iterator[Homes]:
    """Two sites of each kind."""
    with create_testbed("--homes", ",".join(KINDS * 2), "--no-docker") as bed:
        yield {kind: bed.sites[index :: len(KINDS)] for index, kind in enumerate(KINDS)}


@pytest.mark.parametrize(("inviter_kind", "joiner_kind"), rotate(PAIRS, 5, others=pytest.mark.soak))
def test_each_pair_of_router_kinds_connects_directly_or_by_relay(
    homes: Homes, inviter_kind: str, joiner_kind: str
) -> None:
    # The home that is harder to reach invites, so that the first dial needs the relay.
    inviter, joiner = homes[inviter_kind][0], homes[joiner_kind][1]
    is_direct = joiner_kind in ("public", "upnp") and inviter_kind != "no-udp"

    pool_sites(inviter, joiner)

    wait_for_connection(inviter, joiner, "direct" if is_direct else "relayed")


def test_ordinary_nats_that_know_their_outside_addresses_connect_directly(homes: Homes) -> None:
    for site in homes["nat"]:
        site.cli("site", "down")
        site.environment |= {"DMS_IROH_PORT": UDP_PORT, "DMS_IROH_ANNOUNCE": f"{site.address}:{UDP_PORT}"}
        site.up()

    pool_sites(*homes["nat"])

    wait_for_connection(*homes["nat"], "direct")
