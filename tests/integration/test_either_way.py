"""Two sites with one way between them, HTTPS or libp2p; and what one loses, the other carries."""

import functools
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from node.network.admission import HELLO
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

HTTPS, LIBP2P = 8765, 9000


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    with create_testbed("--nodes", "2", "--no-docker", "--transport", "both") as found:
        yield found


@contextmanager
def cut(bed: Bed, port: int) -> Iterator[None]:
    """Lose whatever a port of one site answers the other, without a word, as a firewall in between does."""
    one, two = bed.sites
    rules = [
        (site, ("to", other.address, "ipproto", protocol, "sport", str(port), "type", "blackhole"))
        for site, other in ((one, two), (two, one))
        for protocol in ("tcp", "udp")
    ]
    for site, rule in rules:
        site.within("ip", "rule", "add", *rule)
    try:
        yield
    finally:
        for site, rule in rules:
            site.within("ip", "rule", "del", *rule)


def seen(site: BedSite, other: BedSite) -> dict[str, Any]:
    (peer,) = site.json("peers", "list")["Peers"]
    assert peer["did"] == other.did
    found: dict[str, Any] = peer
    return found


def answers(here: BedSite, there: BedSite) -> bool:
    return here.cli("peers", "ping", there.did, check=False).returncode == 0


def goes(here: BedSite, there: BedSite, way: str) -> bool:
    peer = seen(here, there)
    return (peer["via"], peer["reach"]) == (way, "reachable")


def told_multiaddrs(here: BedSite, there: BedSite) -> bool:
    return any("/p2p/" in one for one in seen(here, there)["addresses"])


def talk(bed: Bed, way: str) -> None:
    """Say hello in both directions; the list says by which way."""
    one, two = bed.sites
    # What was sent by a way that has just been lost may have arrived: that alone is not sent again by the other.
    for here, there in ((one, two), (two, one)):
        wait_for(functools.partial(answers, here, there), timeout_s=60, what="an answer")
    for here, there in ((one, two), (two, one)):
        answer = here.json("actor", "cmd", "/public/hello", "--dest", there.did)
        assert answer["DID"]["uri"] == there.did
        wait_for(functools.partial(goes, here, there, way), what=f"the way {way}")


def connected(bed: Bed) -> bool:
    one, two = bed.sites
    return bool(seen(one, two)["connected"] and seen(two, one)["connected"])


def test_both_sites_learn_the_https_and_libp2p_addresses_of_each_other(bed):
    one, two = bed.sites
    for here, there in ((one, two), (two, one)):
        wait_for(
            functools.partial(told_multiaddrs, here, there),
            timeout_s=60,
            what="its multiaddrs",
            every_s=0.3,
        )
        assert any(one.startswith("http") for one in seen(here, there)["addresses"])
    wait_for(lambda: connected(bed), timeout_s=60, what="the connection", every_s=0.3)


def test_broadcast_of_one_site_is_answered_by_both_sites(bed):
    one, two = bed.sites

    def answered() -> bool:
        asked = one.json("actor", "msg", "/broadcast/hello", "--broadcast", HELLO)
        answers = one.json("actor", "broadcast", "-", "--message", stdin=json.dumps(asked))
        return sorted(answer["DID"]["uri"] for answer in answers) == sorted((one.did, two.did))

    # Connected is not yet told each other's topics: until then only the site itself hears what it says.
    wait_for(answered, timeout_s=60, what="the other site's answer", every_s=1.0)


def test_messages_use_libp2p_when_https_is_cut(bed):
    with cut(bed, HTTPS):
        talk(bed, "libp2p")


def test_messages_use_https_when_libp2p_is_cut(bed):
    with cut(bed, LIBP2P):
        talk(bed, "https")


def test_no_site_logged_a_traceback(bed):
    for site in bed.sites:
        for log in (site.home / "log").glob("*.log"):
            assert "Traceback" not in log.read_text(errors="replace"), log
