"""Volumes are copied between real sites, whoever is killed meanwhile."""

from pathlib import Path

import pytest

from tests.support.examples import is_soak
from tests.support.multisite.transfers import (
    LARGE_BYTES,
    copy_volume,
    create_large_volume,
    has_equal_copies,
    wait_for_transfer,
)
from tests.support.multisite.volumes import list_volume_folders
from tests.support.people import Person
from tests.support.rotation import choose_cases
from tests.support.services import wait_for
from tests.support.testbed import Bed
from tests.support.trees import MIB, fill_folder

pytestmark = pytest.mark.timeout(900)
HARMS = (("kill", "site3"), ("kill", "site2"), ("kill", "site1"), ("partition", "site1|site2,site3"))


def test_volume_is_copied_to_a_provider_then_to_another_and_back(idle: Bed, tmp_path: Path) -> None:
    here, there, third = idle.sites
    fay, gus = (Person.added(here, name, tmp_path) for name in ("fay", "gus"))
    fay.accept_site(there)
    fay.writes("trip", here)
    fill_folder(list_volume_folders(here, "trip")[0])
    said = fay.cli("volumes", "copy", "trip", "--to", there.did, "--wait").stdout
    assert f"`peer: {there.document['peer_id']}`" in said and has_equal_copies("trip", here, there)
    # Until somebody names the copy, deployments stay with the source.
    assert fay.writes("trip") == (True, ["fay"] * 2)
    assert list_volume_folders(there, "trip")[0].joinpath("notes").read_text() == "fay\n"
    assert fay.writes("trip", there) == (True, ["fay"] * 2)
    assert fay.writes("trip") == (True, ["fay"] * 3)

    source = ("--node", there.document["peer_id"])
    copy_volume(fay, "trip", *source, "--to", third.did, "--wait")
    assert has_equal_copies("trip", there, third)
    assert gus.writes("trip", third) == (False, ["gus"])
    gus.cli("volumes", "delete", "trip")

    back = (*source, "--to", here.document["peer_id"], "--wait")
    assert "--replace" in fay.cli("volumes", "copy", "trip", *back, check=False).stderr
    assert copy_volume(fay, "trip", *back, "--replace")["SentBytes"] == len("fay\n" * 3)
    assert fay.writes("trip", here) == (True, ["fay"] * 4)
    home = ("--node", here.document["peer_id"])
    transfer = copy_volume(fay, "trip", *home, "--to", there.did, "--replace", "--wait")
    assert transfer["SentBytes"] == len("fay\n" * 4)
    assert fay.writes("trip", there) == (True, ["fay"] * 5)
    assert [row["name"] for row in fay.get("/volumes/").json()["items"]] == ["trip"] * 3


def test_a_cancelled_copy_and_one_beyond_the_providers_quota_leave_nothing(idle: Bed, tmp_path: Path) -> None:
    here, _, third = idle.sites
    ida = Person.added(here, "ida", tmp_path)
    create_large_volume(ida, "big", here)
    idle.cli("slow", "site1-site3", "200")
    key = copy_volume(ida, "big", "--to", third.did)["ID"]
    wait_for_transfer(ida, key, sent_bytes=True)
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
    create_large_volume(jo, "hardy", there)
    idle.cli("slow", "site1-site3", "300")
    key = copy_volume(jo, "hardy", "--to", third.did)["ID"]
    sent = 0
    for harm in HARMS if is_soak() else choose_cases(HARMS, 1):
        wait_for(lambda: wait_for_transfer(jo, key)["sent_bytes"] > sent, what="progress", timeout_s=240)  # noqa: B023
        idle.cli(*harm)
        if harm[1] != "site1":
            assert wait_for_transfer(jo, key, reason=True)["state"] == "copying"
        idle.cli(*(("start", harm[1]) if harm[0] == "kill" else ("heal",)))
        sent = wait_for_transfer(jo, key)["sent_bytes"] if harm[0] == "kill" else sent
    idle.cli("slow", "site1-site3", "0")
    assert wait_for_transfer(jo, key, state="done")["sent_bytes"] <= LARGE_BYTES + MIB
    assert has_equal_copies("hardy", there, third)
