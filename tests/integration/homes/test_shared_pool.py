"""Three homes and two links: in a shared pool each uses each other, and in an ordinary one the third learns nothing."""

import json
import subprocess
from collections.abc import Iterator
from itertools import permutations

import pytest

from tests.support.connections import REPAIR_TIMEOUT_S, is_answered, list_tracebacks, pool_sites
from tests.support.multisite.ended_sites import list_known_dids
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    with create_testbed("--homes", "nat,symmetric,nat") as bed:
        for site in bed.sites:
            site.cli("machines", "onboard")
        yield bed
        assert [line for site in bed.sites for line in list_tracebacks(site)] == []


def wait_for_answer(site: BedSite, other: BedSite) -> None:
    wait_for(
        lambda: is_answered(site, other),
        what=f"{other.name} to answer {site.name}",
        timeout_s=REPAIR_TIMEOUT_S,
    )


def list_broadcast_responders(site: BedSite) -> set[str]:
    envelope = site.cli("actor", "msg", "/broadcast/hello", "--broadcast", "/nunet/hello").stdout
    command = site.build_command_line("actor", "broadcast", "-")
    output = subprocess.run(command, input=envelope, capture_output=True, text=True, check=True).stdout
    return {reply["from"]["did"]["uri"] for reply in json.loads(output)}


def test_third_site_of_an_ordinary_pool_learns_nothing_of_the_first(bed: Bed) -> None:
    first, second, third = bed.sites
    pool_sites(first, second)
    pool_sites(second, third)

    assert list_broadcast_responders(second) >= {first.did, third.did}
    second.cli("run", "--on", third.name, "dms.local/base:1", "true")

    stored = b"".join(file.read_bytes() for file in (third.home / "db").iterdir())
    assert second.did.encode() in stored
    assert first.did.encode() not in stored


def test_members_without_a_link_run_jobs_on_each_other_and_all_hear_broadcasts(bed: Bed) -> None:
    first, second, third = bed.sites
    for inviter, joiner in ((first, second), (second, third)):
        link = inviter.json("machines", "invite", "--pool", "--shared")["Link"]
        assert "This is a shared pool" in joiner.cli("machines", "join", link, "--yes").stderr

    for site, other in permutations(bed.sites, 2):
        wait_for_answer(site, other)
    for site, other in ((first, third), (third, first)):
        assert (
            site.cli("run", "--on", other.name, "dms.local/base:1", "sh", "-c", "echo ran").stdout == "ran\n"
        )
    for site in bed.sites:
        assert list_broadcast_responders(site) >= {other.did for other in bed.sites} - {site.did}


def test_members_follow_new_addresses(bed: Bed) -> None:
    first, _, third = bed.sites
    for site in (first, third):
        bed.cli("readdress", site.name)
    wait_for_answer(first, third)
    wait_for_answer(third, first)


def test_removed_member_loses_its_work_and_is_forgotten(bed: Bed) -> None:
    first, second, third = bed.sites
    third.cli("run", "--detach", "--on", first.name, "dms.local/base:1", "sleep", "600")
    wait_for(lambda: first.json("lending")["Work"], what="the guest's job")

    second.cli("machines", "peers", "end", third.did, "--yes")

    wait_for(
        lambda: list_known_dids(first) == {second.did} and not first.json("lending")["Work"],
        what="the founder to follow",
        timeout_s=REPAIR_TIMEOUT_S,
    )
    wait_for(
        lambda: first.did not in list_known_dids(third),
        what="the member to leave",
        timeout_s=REPAIR_TIMEOUT_S,
    )
    assert not is_answered(third, first)
