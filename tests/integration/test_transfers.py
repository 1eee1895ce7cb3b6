"""Volumes are copied between real sites and nodes, whoever is killed meanwhile."""

import json
import random
from pathlib import Path
from typing import Any

import pytest

from tests.support.examples import is_soak
from tests.support.multisite.volumes import list_volume_folders
from tests.support.people import Person
from tests.support.rotation import choose_cases
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from tests.support.trees import MIB, describe_folder, fill_folder

pytestmark = pytest.mark.timeout(900)
LARGE = 48 * MIB
HARMS = (("kill", "site3"), ("kill", "site2"), ("kill", "site1"), ("partition", "site1|site2,site3"))


def equal(name: str, *sites: BedSite) -> bool:
    first, *others = (describe_folder(folder) for site in sites for folder in list_volume_folders(site, name))
    assert others == [first] * (len(sites) - 1)
    return True


def copy(person: Person, name: str, *more: str) -> dict[str, Any]:
    document: dict[str, Any] = json.loads(person.cli("volumes", "copy", name, *more, "--json").stdout)
    return document


def awaited(person: Person, key: int, **wanted: Any) -> dict[str, Any]:
    """Return a transfer once it has these values; `True` stands for any that is not empty."""

    def reached() -> dict[str, Any] | None:
        row: dict[str, Any] = person.get(f"/transfers/{key}/").json()
        assert row["state"] != "failed" or wanted.get("state") == "failed", row
        fits = (row[name] and value is True or row[name] == value for name, value in wanted.items())
        return row if all(fits) else None

    return wait_for(reached, what=f"a transfer with {wanted}", timeout_s=240)  # type: ignore[return-value]


def test_volume_is_copied_to_a_provider_then_to_another_and_back(idle: Bed, tmp_path: Path) -> None:
    here, there, third = idle.sites
    fay, gus = (Person.added(here, name, tmp_path) for name in ("fay", "gus"))
    fay.accept_site(there)
    fay.writes("trip", here)
    fill_folder(list_volume_folders(here, "trip")[0])
    said = fay.cli("volumes", "copy", "trip", "--to", there.did, "--wait").stdout
    assert f"`peer: {there.document['peer_id']}`" in said and equal("trip", here, there)
    # Until somebody names the copy, deployments stay with the source.
    assert fay.writes("trip") == (True, ["fay"] * 2)
    assert list_volume_folders(there, "trip")[0].joinpath("notes").read_text() == "fay\n"
    assert fay.writes("trip", there) == (True, ["fay"] * 2)
    assert fay.writes("trip") == (True, ["fay"] * 3)

    source = ("--node", there.document["peer_id"])
    copy(fay, "trip", *source, "--to", third.did, "--wait")
    assert equal("trip", there, third)
    assert gus.writes("trip", third) == (False, ["gus"])
    gus.cli("volumes", "delete", "trip")

    back = (*source, "--to", here.document["peer_id"], "--wait")
    assert "--replace" in fay.cli("volumes", "copy", "trip", *back, check=False).stderr
    assert copy(fay, "trip", *back, "--replace")["SentBytes"] == len("fay\n" * 3)
    assert fay.writes("trip", here) == (True, ["fay"] * 4)
    home = ("--node", here.document["peer_id"])
    assert copy(fay, "trip", *home, "--to", there.did, "--replace", "--wait")["SentBytes"] == len("fay\n" * 4)
    assert fay.writes("trip", there) == (True, ["fay"] * 5)
    assert [row["name"] for row in fay.get("/volumes/").json()["items"]] == ["trip"] * 3


def large(person: Person, name: str, site: BedSite) -> None:
    person.writes(name, site)
    (list_volume_folders(site, name)[0] / "large").write_bytes(random.Random(name).randbytes(LARGE))


def test_a_cancelled_copy_and_one_beyond_the_providers_quota_leave_nothing(idle: Bed, tmp_path: Path) -> None:
    here, _, third = idle.sites
    ida = Person.added(here, "ida", tmp_path)
    large(ida, "big", here)
    idle.cli("slow", "site1-site3", "200")
    key = copy(ida, "big", "--to", third.did)["ID"]
    awaited(ida, key, sent_bytes=True)
    ida.cli("volumes", "cancel", str(key))
    idle.cli("slow", "site1-site3", "0")
    wait_for(lambda: not list_volume_folders(third, "big"), what="the deletion", timeout_s=90)
    third.ask("/dms/node/quota/set", Identity=here.did, Disk="30MiB")
    try:
        failed = ida.cli("volumes", "copy", "big", "--to", third.did, "--wait", check=False)
    finally:
        third.ask("/dms/node/quota/set", Identity=here.did, Disk="unlimited")
    assert failed.returncode and "quota" in failed.stderr
    wait_for(lambda: not list_volume_folders(third, "big"), what="the deletion", timeout_s=90)
    wait_for(lambda: len(ida.get("/volumes/").json()["items"]) == 1, what="the end of its row", timeout_s=90)


def test_copy_between_providers_survives_a_killed_site_or_a_cut_link(idle: Bed, tmp_path: Path) -> None:
    here, there, third = idle.sites
    jo = Person.added(here, "jo", tmp_path)
    large(jo, "hardy", there)
    idle.cli("slow", "site1-site3", "300")
    key = copy(jo, "hardy", "--to", third.did)["ID"]
    sent = 0
    for harm in HARMS if is_soak() else choose_cases(HARMS, 1):
        wait_for(lambda: awaited(jo, key)["sent_bytes"] > sent, what="progress", timeout_s=240)  # noqa: B023
        idle.cli(*harm)
        if harm[1] != "site1":
            assert awaited(jo, key, reason=True)["state"] == "copying"
        idle.cli(*(("start", harm[1]) if harm[0] == "kill" else ("heal",)))
        sent = awaited(jo, key)["sent_bytes"] if harm[0] == "kill" else sent
    idle.cli("slow", "site1-site3", "0")
    assert awaited(jo, key, state="done")["sent_bytes"] <= LARGE + MIB
    assert equal("hardy", there, third)


def test_volume_is_copied_between_nodes_and_sites_despite_a_killed_worker(tmp_path: Path) -> None:
    with create_testbed("--nodes", "2", "--workers", "1") as bed:
        (here, there), (worker,) = bed.sites, bed.workers
        kim = Person.added(here, "kim", tmp_path)
        large(kim, "far", here)
        fill_folder(list_volume_folders(here, "far")[0])
        node = next(row["peer_id"] for row in here.read("/nodes/")["items"] if row["name"] == worker.name)
        bed.cli("slow", worker.name, "20")
        key = copy(kim, "far", "--to", node)["ID"]
        awaited(kim, key, sent_bytes=True)
        bed.cli("kill", worker.name, "--machine")
        awaited(kim, key, reason=True)
        bed.cli("slow", worker.name, "0")
        bed.cli("start", worker.name)
        assert awaited(kim, key, state="done")["sent_bytes"] <= LARGE + 4 * MIB
        copy(kim, "far", "--node", node, "--to", there.did, "--wait")
        assert equal("far", here, worker, there)
