"""The lender ends, blocks, limits and cleans up after a guest account with the behaviors that serve for sites."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.rules.refusal import Refusal
from capabilities.services import authorize
from deployments.arrays.feeder import advance_array
from deployments.guests.services import enforce_guest_agreements
from deployments.models import Access, Array, Deployment, Schedule, Secret, WebAddress
from deployments.sharing.checks import EXEC_PATH, find_allocation_refusal
from dmsweb.accounts.roles import assign_role
from node.models import Computer, FirewallRule, GuestAgreement, Peer, Volume
from node.notices.alarms import notify_expiring_grants
from node.notices.models import Notice
from tests.support.deployments import factories
from tests.support.deployments.arrays import TASK
from tests.support.deployments.scene import Scene, make_service
from tests.support.deployments.schedules import make_nightly_ensemble
from tests.support.guest_accounts import make_guest_account

pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]
SERVICE = factories.make_ensemble({"web": make_service()}, metadata={"name": "shop"})
NEW, LOGS = "/dms/node/deployment/new", "/dms/node/deployment/logs"
LENDING, PEERS = "/dms/node/onboarding/lending", "/dms/node/peers"


@pytest.fixture
def lena(_travelling, scene: Scene) -> Scene:
    """Return the scene of the guest account lena, which has a computer and a running service."""
    guest = replace(scene, alice=make_guest_account("lena", days=30))
    Computer.objects.create(identity=guest.alice, endpoint_key="ab" * 32, name="macbook", token_key="key")
    guest.run(SERVICE)
    assert guest.row.status == "Running"
    return guest


def end_agreement(lena: Scene) -> None:
    lena.ask(f"{PEERS}/end", lena.root, DID="lena")


def can_invoke(lena: Scene, path: str) -> bool:
    return authorize(Identity.objects.get(pk=lena.alice.pk), path).allowed


def read_state(lena: Scene) -> str:
    [account] = lena.ask(f"{PEERS}/list", lena.root)["Accounts"]
    return account["State"]


@pytest.mark.parametrize("ending", ["lender", "guest", "expiry", "disabling"])
def test_each_end_stops_the_work_and_leaves_only_the_right_to_fetch(lena, _travelling, ending):
    match ending:
        case "lender":
            end_agreement(lena)
        case "guest":
            lena.ask("/dms/me/leave")
        case "expiry":
            _travelling.shift(timedelta(days=30, seconds=1))
            enforce_guest_agreements(timezone.now())
        case "disabling":
            lena.ask("/dms/user/disable", lena.root, Name="lena")
            lena.ask("/dms/user/enable", lena.root, Name="lena")
    lena.work()
    assert lena.row.status == "Failed"
    assert lena.row.reason.startswith("the agreement between lena and ")
    assert lena.row.reason.endswith("has expired" if ending == "expiry" else "has been ended")
    assert "your agreement with this site ended" in lena.refusal("new", Ensemble=SERVICE).detail
    assert can_invoke(lena, LOGS) and Computer.objects.exists()
    assert read_state(lena) == "agreement_ended"
    is_news = ending in ("guest", "expiry")
    assert Notice.objects.filter(to=lena.root, kind="agreement_ended").exists() == is_news


def test_end_takes_the_right_to_open_terminals_ports_and_published_addresses(lena):
    allocation = lena.row.instances.get()
    address = WebAddress.objects.create(
        name="shop",
        owner=lena.alice,
        deployment_name="shop",
        allocation="here.web",
        port=80,
        access=Access.EVERYBODY,
        deployment=lena.row,
        published_by=lena.alice,
    )
    paths = (EXEC_PATH, "/dms/node/deployment/open")
    assert not any(find_allocation_refusal(lena.alice, allocation.pk, path) for path in paths)
    end_agreement(lena)
    assert all(find_allocation_refusal(lena.alice, allocation.pk, path) for path in paths)
    address.refresh_from_db()
    assert (address.access, address.deployment) == (Access.LOGIN, None)


def test_end_stops_schedules_and_arrays_but_no_work_of_others(lena):
    lena.ask("schedule/set", Ensemble=make_nightly_ensemble(), When="0 * * * *")
    lena.ask("array/new", Ensemble=TASK, Indices="1-3", Name="sweep")
    other = replace(lena, alice=make_guest_account("omar"))
    other.run(SERVICE)
    end_agreement(lena)
    assert Schedule.objects.get().paused
    array = Array.objects.get()
    assert array.stopping and "the agreement between lena" in array.reason
    assert other.row.desired == "run" and can_invoke(other, NEW)


def test_work_that_was_submitted_during_the_end_is_stopped_by_the_sweep(lena):
    GuestAgreement.objects.update(ended_at=timezone.now())
    enforce_guest_agreements(timezone.now())
    assert lena.row.desired == "stop"


def test_only_a_guest_account_can_leave(lena):
    assert lena.refusal("/dms/me/leave", lena.bob).code == "not_a_guest"


def test_block_suspends_the_account_and_lets_its_work_run(lena):
    lena.ask(f"{PEERS}/block", lena.root, DID="lena")
    assert (read_state(lena), can_invoke(lena, NEW), lena.row.desired) == ("blocked", False, "run")
    assert Identity.objects.get(pk=lena.alice.pk).is_disabled
    assert lena.ask(f"{LENDING}/status", lena.root)["Work"][0]["Site"] == "lena"
    lena.ask(f"{PEERS}/unblock", lena.root, DID="lena")
    assert (read_state(lena), can_invoke(lena, NEW)) == ("active", True)


def test_unblock_does_not_revive_an_ended_agreement(lena):
    lena.ask(f"{PEERS}/block", lena.root, DID="lena")
    end_agreement(lena)
    lena.ask(f"{PEERS}/unblock", lena.root, DID="lena")
    assert (can_invoke(lena, LOGS), can_invoke(lena, NEW)) == (True, False)


def test_name_of_both_a_site_and_an_account_ends_neither(lena):
    Peer.objects.create(did=factories.make_owner().did, name="lena", via="hello")
    assert lena.refusal(f"{PEERS}/end", lena.root, DID="lena").code == "ambiguous_name"
    assert can_invoke(lena, NEW) and Peer.objects.exists()


def test_both_sides_are_warned_and_a_renewed_grant_extends_the_agreement(lena, _travelling):
    _travelling.shift(timedelta(days=29))
    notify_expiring_grants(timezone.now())
    assert Notice.objects.filter(to=lena.root, title__startswith="A grant to lena ends").exists()
    assert Notice.objects.filter(to=lena.alice, title__startswith="Your agreement with").exists()
    grant = Token.objects.filter(owner=lena.alice).earliest("expires_at")
    lena.ask("/dms/cap/renew", lena.root, ID=grant.pk)
    _travelling.shift(timedelta(days=2))
    enforce_guest_agreements(timezone.now())
    assert (read_state(lena), can_invoke(lena, NEW), lena.row.desired) == ("active", True, "run")


def test_cleanup_removes_all_that_the_account_has_left(lena):
    lena.ask("schedule/set", Ensemble=make_nightly_ensemble(), When="0 * * * *")
    lena.ask("secret/set", Name="wandb", Secret="a-long-secret-value")
    array_id = lena.ask("array/new", Ensemble=TASK, Indices="1-3", Name="sweep")["Array"]["ID"]
    Volume.objects.create(node=lena.node, owner=lena.alice, folder="lena", name="data", used_bytes=8)
    clean = f"{LENDING}/clean"
    assert lena.refusal(clean, lena.root, Site="lena").code == "site_not_ended"
    end_agreement(lena)
    assert lena.refusal(clean, lena.root, Site="lena").code == "still_running"
    lena.work()
    advance_array(array_id, lambda deployment: False, timezone.now())

    leftovers = lena.ask(clean, lena.root, Site="lena")

    assert (leftovers["Deployments"], leftovers["Volumes"], leftovers["Account"]) == (
        ["shop"],
        ["data"],
        True,
    )
    assert not any(model.objects.exists() for model in (Schedule, Secret, Array, Computer, GuestAgreement))
    assert not Deployment.objects.filter(delete_wanted=False).exists()
    assert Volume.objects.get().delete_wanted
    assert Identity.objects.get(pk=lena.alice.pk).is_disabled
    assert lena.refusal("/dms/user/enable", lena.root, Name="lena").code == "not_found"


def test_guest_cannot_become_one_of_the_sites_people(lena):
    assert "lena" not in {user["Name"] for user in lena.ask("/dms/user/list", lena.root)["Users"]}
    lena.ask("/dms/organisation/new", lena.root, Name="lab")
    for path, request in {
        "/dms/user/role": {"Name": "lena", "Role": "deployer"},
        "/dms/user/machine": {"Name": "lena", "MachineUser": ""},
        "/dms/organisation/member": {"Organisation": "lab", "User": "lena"},
    }.items():
        assert lena.refusal(path, lena.root, **request).code == "guest_account"
    with pytest.raises(Refusal, match="is a guest"):
        assign_role(lena.alice.user, "admin")


def test_lender_limits_an_account_by_its_name(lena):
    lena.ask("/dms/node/quota/set", lena.root, Identity="lena", Deployments=1)
    assert lena.refusal("new", Ensemble=TASK).code == "quota_exceeded"
    assert "lena" in {quota["Name"] for quota in lena.ask("/dms/node/quota/list", lena.root)["Quotas"]}
    rules = lena.ask("/dms/firewall/set", lena.root, For="lena", Reach="nothing")["Rules"]
    assert FirewallRule.objects.get().whom == lena.alice.did
    assert "lena" in {rule["Name"] for rule in rules}


def test_lending_shows_the_account_with_its_work_computers_and_disk(lena):
    Volume.objects.create(node=lena.node, owner=lena.alice, folder="lena", name="data", used_bytes=8)
    status = lena.ask(f"{LENDING}/status", lena.root)
    assert status["Sites"] == ["lena"]
    assert [(work["Name"], work["Site"]) for work in status["Work"]] == [("shop", "lena")]
    assert status["Machines"][0]["Lent"]["Centicores"] == 25
    assert [(disk["Site"], disk["Ended"]) for disk in status["Disk"]] == [("lena", False)]
    assert [computer["Name"] for computer in status["Accounts"][0]["Computers"]] == ["macbook"]
