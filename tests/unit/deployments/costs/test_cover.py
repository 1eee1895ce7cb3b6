"""A provider bids under a contract only while that covers the work."""

import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.costs.services.contracts import terminate_contract
from deployments.models import Allocation, Bid, Contract
from node.models import Node
from tests.support.deployments.billing import PartnerSite
from tests.support.node.fake_site import FakeSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]
ONE_CORE = {"resource_configuration": {"cpu": {"cores": 1}}}


def against(guest, *names):
    guest.bid(1, *names)
    return [(one["check"], one["passing"]) for one in Bid.objects.latest("pk").reasons]


def test_provider_that_requires_a_contract_declines_bids_without_one(lab):
    least = {"amount": "5", "currency": "EUR"}
    Node.objects.update(preferences={"require_contracts_for_deployment": True})
    assert against(lab.guest("web"), "web") == [("preferences.require_contracts_for_deployment", "")]
    assert "only under a contract" in Bid.objects.get().bid["Refusal"]["Reasons"][0]["message"]
    Node.objects.update(preferences={"require_contracts_for_deployment": True, "min_price": least})
    assert against(lab.guest("web", contract=lab.contract()), "web") == []


def test_a_provider_does_not_bid_under_a_contract_that_is_unsigned_ended_or_another_sites(node, lab):
    lab.sends(proposal := lab.proposal())
    ended, foreign = lab.contract(), PartnerSite(node, FakeSite(name="third")).contract()
    terminate_contract(ended.did, timezone.now())
    rows = (Contract.objects.get(pk=proposal.contract_did), ended, foreign)
    found = [against(lab.guest("web", contract=row), "web")[0][0] for row in rows]
    assert found == ["contract_unsigned", "contract_ended", "contract_foreign"]


def test_contract_limits_apply_to_the_sum_of_all_its_work(lab):
    contract = lab.contract(**ONE_CORE)
    first = lab.guest("web", "db", contract=contract)
    first.run("web", "db")
    assert against(lab.guest("fit", contract=contract), "fit") == [("contract_used_up", "yes")]
    assert against(lab.guest("a", "b", "c", contract=contract), "a", "b", "c") == [("contract_used_up", "")]
    first.stop("db")
    assert against(lab.guest("fit", contract=contract), "fit") == []


def test_update_may_reuse_the_contract_capacity_of_the_replaced_instance(lab):
    guest = lab.guest("web", "db", contract=lab.contract(**ONE_CORE))
    guest.run("web", "db")
    guest.bid(2, "web", Outdated={"Instances": ["web~1"], "Back": False})
    guest.wish("hold", "web", number=2, current=False).send()
    assert guest.row("web", 2).contract_id


def test_two_bids_cannot_both_commit_the_last_contract_capacity(lab):
    contract = lab.contract(**ONE_CORE)
    guests = [lab.guest("web", "db", contract=contract) for _ in range(2)]
    for guest in guests:
        guest.bid(1, "web", "db")
    guests[0].wish("hold", "web", "db").send()
    with pytest.raises(Refusal, match="is used up: it has 0 cores left of 1 core, and this needs 1 core"):
        guests[1].wish("hold", "web", "db").send()


def test_bid_cannot_be_committed_after_its_contract_ends(lab):
    contract = lab.contract()
    guest = lab.guest("web", contract=contract)
    guest.bid(1, "web")
    terminate_contract(contract.did, timezone.now())
    with pytest.raises(Refusal, match="ended on"):
        guest.wish("hold", "web").send()
    assert not Allocation.objects.exists()


def test_a_stopped_instance_does_not_start_after_the_end_of_its_contract(lab):
    contract = lab.contract()
    guest = lab.guest("web", contract=contract)
    guest.run("web")
    guest.stop("web")
    terminate_contract(contract.did, timezone.now())
    guest.start("web")
    assert (guest.row("web").reason, "ended on" in guest.row("web").detail) == ("refused", True)
