"""The site that places work: its own meter, the contracts of its ensembles, and its budgets."""

from datetime import timedelta

import pytest
from django.utils import timezone

from capabilities.models import Organisation, Role, Team, TeamMembership
from capabilities.rules.refusal import Refusal
from deployments.compose.translation import translate_compose
from deployments.costs.rules.spans import to_epoch_second
from deployments.costs.services import budgets, contracts
from deployments.costs.services.contracts import deliver_signed_documents, list_sites_awaiting_delivery
from deployments.costs.services.coverage import ContractCoverage
from deployments.costs.services.meter import meter_volumes
from deployments.costs.services.prices import sum_hourly_price
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, BidRequest, Charge, Contract, Deployment, OwnMachinesRule
from deployments.plans.plan import plan_placement
from deployments.rules import states
from deployments.rules.consent import Machines
from deployments.updates.services import apply_version_change, build_version_change
from node.models import Node, Notice, Peer, Volume
from node.peers.rules.delivery import Unreachable
from node.profile.rules.money import Money
from node.volumes.person_keys import derive_person_key
from tests.support.deployments import factories, updates
from tests.support.deployments.billing import DAY, HOUR, PartnerSite, make_charged_span, read_meter
from tests.support.deployments.fake_provider import (
    again,
    collect_bids,
    deliver_report,
    offer_capacity,
    simulate_silence,
    start_remote_deployment,
    step_parts,
    submit_deployment,
)
from tests.support.node.fake_site import FakeSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


@pytest.fixture
def lab(here, there):
    return PartnerSite(here.node, there.other)


def tells(there, deployment, *spans, **more):
    metered = [["one~1", number, start, end] for number, (start, end) in enumerate(spans)]
    deliver_report(there, deployment, there.report(deployment.pk, Metered=metered, **more))


def under(contract):
    return {"contracts": {"c": {"did": contract.did}}}


def refused(here, **root):
    with pytest.raises(Refusal) as caught:
        submit_deployment(here, **root)
    return caught.value


def test_requestor_prices_reported_usage_from_its_own_copy_of_the_bid(machine, here, there):
    there.price = "0.36"
    deployment, begin = start_remote_deployment(here, there), to_epoch_second(timezone.now())
    there.price = "100"
    machine.passes(3 * HOUR)
    tells(there, deployment, (begin, begin + HOUR), (begin + 2 * HOUR, None))
    assert read_meter(given=False, owner=here.root) == (2 * HOUR, "0.72 EUR")
    assert set(Charge.objects.values_list("person", flat=True)) == {
        derive_person_key(here.root.did, there.other.did)
    }


def test_charge_cannot_exceed_the_price_shown_in_the_bid(machine, here, there):
    there.price, there.terms = "0.36", {"rates": {"amount": "0", "currency": "EUR", "core": "500"}}
    start_remote_deployment(here, there)
    machine.passes(HOUR)
    assert read_meter() == (HOUR, "0.36 EUR")


@pytest.mark.parametrize("spans", [[(-DAY, DAY)], [(0, HOUR)] * 50, [(0, HOUR), (0, None)], [(0, None)] * 3])
def test_a_provider_cannot_report_more_time_than_has_passed(machine, here, there, spans):
    deployment, begin = start_remote_deployment(here, there), to_epoch_second(timezone.now())
    machine.passes(HOUR)
    tells(there, deployment, *((begin + start, end and begin + end) for start, end in spans))
    assert HOUR <= read_meter()[0] <= HOUR + 120


def test_number_of_usage_spans_reported_by_a_provider_is_limited(machine, here, there):
    tells(there, start_remote_deployment(here, there), *[(to_epoch_second(timezone.now()),) * 2] * 5_000)
    assert Charge.objects.count() == 100


def test_reported_instance_that_was_never_placed_costs_nothing(machine, here, there):
    deployment = start_remote_deployment(here, there)
    Charge.objects.all().delete()
    deliver_report(
        there, deployment, there.report(deployment.pk, Metered=[["one~7", 0, 5, None], ["other~1", 0, 5, 9]])
    )
    assert not Charge.objects.exists()


def test_silence_of_a_lost_site_is_not_metered_until_it_reports(machine, here, there):
    deployment, begin = (
        start_remote_deployment(here, there, spec={"failure_recovery": "redeploy"}),
        to_epoch_second(timezone.now()),
    )
    machine.passes(100)
    simulate_silence(timedelta(seconds=100))
    machine.passes(HOUR)
    assert read_meter()[0] == 0
    tells(there, deployment, (begin, begin + 23))
    assert read_meter()[0] == 23


def test_a_volume_on_a_provider_costs_the_rate_of_the_bid(machine, here, there):
    there.terms = {"rates": {"amount": "0", "currency": "EUR", "volume": "0.03"}}
    said = "volumes on there cost 0.03 EUR per GiB-month, until they are deleted"
    planned = plan_placement(
        owner=here.root,
        node=here.node,
        ensemble=factories.make_ensemble({"one": factories.make_allocation()}),
    )
    assert said in [one.message for one in planned.warnings]
    assert start_remote_deployment(here, there).events.filter(text=said).exists()
    far = Node.known.get(site=there.other.did)
    Volume.objects.create(
        node=far, owner=here.root, name="data", stored_as="data.0123456789abcdef", used_bytes=1
    )
    meter_volumes(timezone.now())
    machine.passes(10 * DAY)
    assert read_meter(kind="volume", owner=here.root, name="data")[1] == "0.01 EUR"


@pytest.mark.parametrize("told", [True, False])
def test_person_name_is_sent_only_to_sites_configured_to_receive_names(machine, here, there, told):
    Peer.objects.update(gets_names=told)
    start_remote_deployment(here, there)
    assert there.committed.get("PersonName") == ("root" if told else None)


def test_work_under_a_contract_goes_to_its_provider_at_its_price(machine, here, there, lab):
    offer_capacity(here)
    contract = lab.contract(provides=True)
    there.price, there.terms = "50", {"contract": contract.did}
    deployment = start_remote_deployment(here, there, **under(contract))
    assert (Allocation.objects.get().contract, sum_hourly_price(deployment).words) == (
        contract,
        "0.60 EUR an hour",
    )
    machine.passes(HOUR)
    assert read_meter() == (HOUR, "0.6 EUR")


def test_a_bid_without_the_contract_does_not_count(machine, here, there, lab):
    deployment = submit_deployment(here, **under(lab.contract(provides=True)))
    collect_bids(deployment)
    assert again(deployment).status == states.FAILED
    assert "its bid is not under a contract that the deployment names" in str(deployment.reasons)


def test_a_site_without_a_contract_is_not_asked(machine, here, there):
    deployment = submit_deployment(
        here, **under(PartnerSite(here.node, FakeSite(name="third")).contract(provides=True))
    )
    assert (
        "none is with this site" in BidRequest.objects.get(deployment=deployment).unanswered[there.other.did]
    )


def test_an_ensemble_is_refused_before_anything_runs_unless_its_contract_covers_it(machine, here, there, lab):
    lab.sends(proposal := lab.proposal(provides=True))
    ended, small = (
        lab.contract(provides=True),
        lab.contract(provides=True, resource_configuration={"cpu": {"cores": 0.25}}),
    )
    contracts.terminate_contract(ended.did, timezone.now())
    later = timezone.now() + timedelta(days=1)
    early = lab.contract(provides=True, duration={"start_date": later, "end_date": later + timedelta(days=1)})
    cases = {
        "contract_unsigned": under(Contract(did=proposal.contract_did)),
        "contract_ended": under(ended),
        "contract_not_begun": under(early),
        "contract_used_up": under(small),
        "contract_foreign": under(lab.contract()),
        "contract_unsupported": {"contracts": {"c": {"did": small.did, "host": "did:key:zThird"}}},
    }
    assert [refused(here, **root).code for root in cases.values()] == list(cases)
    assert refused(here, **under(Contract(did="did:key:z"))).code == "contract_foreign"
    assert not Deployment.objects.exists()
    tree = factories.make_ensemble({"one": factories.make_allocation()}, **under(ended))
    assert (
        "ended on"
        in plan_placement(owner=here.root, node=here.node, ensemble=tree, own_site=True).trial.forbidden
    )


def test_work_is_notified_of_contract_termination_and_moves_back_at_the_end(machine, here, there, lab):
    offer_capacity(here)
    contract = lab.contract(provides=True, notice_s=10)
    there.terms = {"contract": contract.did}
    deployment = start_remote_deployment(here, there, **under(contract))
    contracts.terminate_contract(contract.did, timezone.now())
    assert deployment.events.filter(text__contains="then its work moves or stops", untold=True).exists()
    machine.passes(10)
    there.states, there.status, there.lapsed = {"one": "terminated"}, states.FAILED, True
    there.refuses["request"] = Refusal("declined", "the contract has ended")
    deliver_report(there, deployment)
    deployment_advance(deployment.pk)
    step_parts(deployment)
    collect_bids(deployment)
    assert deployment.allocations.get().node == here.node


@pytest.mark.parametrize(("minutes", "bids"), [(15, False), (16, True)])
def test_work_does_not_move_back_just_before_its_next_contract_begins(
    machine, here, there, lab, minutes, bids
):
    start = timezone.now() + timedelta(minutes=minutes)
    following = lab.contract(
        provides=True, duration={"start_date": start, "end_date": start + timedelta(days=9)}
    )
    assert (
        ContractCoverage.for_request(here.root, [following.did], timezone.now()).elsewhere is None
    ) is bids


def test_compose_file_names_contracts_under_x_dms():
    text = "x-dms: {contracts: {main: {did: 'did:contract:ab'}}}\nservices: {web: {image: nginx}}"
    assert translate_compose(text).ensemble.contracts["main"].did == "did:contract:ab"


def test_contract_is_resent_until_it_is_delivered(machine, here, there, lab):
    contract = lab.contract(provides=True, notice_s=10 * DAY)
    contracts.terminate_contract(contract.did, timezone.now())
    there.other.answer, there.other.failures = lambda envelope: {}, [Unreachable("connect", "nobody listens")]
    with pytest.raises(Unreachable):
        deliver_signed_documents(Peer.objects.get())
    assert (
        list_sites_awaiting_delivery(timezone.now()),
        "nobody listens" in Contract.objects.get().trouble,
    ) == (
        {lab.did},
        True,
    )
    deliver_signed_documents(Peer.objects.get())
    assert there.other.seen[-1].payload()["Contract"] == Contract.objects.get().document
    assert (list_sites_awaiting_delivery(timezone.now()), Contract.objects.get().untold) == (set(), False)


def spends(who, hours, **more):
    start = timezone.now() - timedelta(hours=hours)
    make_charged_span(
        "did:key:zLab", start, int(hours * HOUR), **{"given": False, "owner": who} | more
    ).save()
    budgets.send_budget_warnings(timezone.now())
    return list(Notice.objects.filter(kind="budget").order_by("pk").values_list("to__name", "title"))


def test_a_budget_warns_once_at_80_percent_and_starts_nothing_new_at_100(machine, here, there):
    budgets.set_budget(here.root, Money.parse("10 EUR"))
    assert spends(here.root, 7.9) == spends(here.root, 50, currency="USD") == spends(here.person, 50) == []
    assert spends(here.root, 0.1) == spends(here.root, 1) == [("root", "The budget of root is 80 % spent")]
    waiting = submit_deployment(here)
    assert spends(here.root, 1)[1:] == [("root", "The budget of root is used up")]
    assert refused(here).detail == "the budget is used up: root has spent 10.00 EUR of 10.00 EUR this month"
    collect_bids(waiting)
    assert (again(waiting).status, "commit" in there.told) == (states.FAILED, False)
    factories.submit_ensemble(
        here.node,
        here.root,
        factories.make_ensemble({"one": factories.make_allocation()}),
        machines=Machines.OWN,
    )
    machine.goes_to(2027, 4, 1)
    assert submit_deployment(here)


def test_exhausted_budget_lets_work_continue_and_change_but_not_grow(machine, here, there):
    deployment = start_remote_deployment(here, there)
    budgets.set_budget(here.root, Money.parse("0 EUR"))

    def change(cores):
        one = factories.make_allocation("service")
        one["resources"]["cpu"]["cores"] = cores
        ensemble, text = factories.parse_or_refuse(
            {"allocations": {"one": one}, "nodes": {"n": {"allocations": ["one"]}}}
        )
        return apply_version_change(
            build_version_change(again(deployment), here.root, ensemble, source=text), now=timezone.now()
        )

    with pytest.raises(Refusal, match="the budget is used up"):
        change(1)
    assert again(deployment).status == states.RUNNING
    assert change(0.25)


@pytest.mark.parametrize("held_by", ["rule", "peer", "restore"])
def test_exhausted_budget_still_allows_work_that_stays_on_this_site(machine, here, there, held_by):
    offer_capacity(here)
    budgets.set_budget(here.root, Money.parse("0 EUR"))
    if held_by == "rule":
        OwnMachinesRule.objects.create(identity=here.root)
    members = {"rule": {}, "peer": {"peer": here.node.peer_id}, "restore": {"failure_recovery": "restore"}}
    nodes = {"n": {"allocations": ["one"], **members[held_by]}}
    tree = factories.make_ensemble({"one": factories.make_allocation("service")}, nodes=nodes)
    assert plan_placement(owner=here.root, node=here.node, ensemble=tree).placeable
    row = factories.submit_ensemble(here.node, here.root, tree)
    updates.run_until_settled(row)
    assert row.status == states.RUNNING


def test_exhausted_budget_refuses_standbys_of_work_that_starts_on_this_site(machine, here, there):
    budgets.set_budget(here.root, Money.parse("0 EUR"))
    nodes = {"n": {"allocations": ["one"], "peer": here.node.peer_id, "redundancy": 1}}
    with pytest.raises(Refusal, match="the budget is used up"):
        factories.submit_ensemble(
            here.node,
            here.root,
            factories.make_ensemble({"one": factories.make_allocation("service")}, nodes=nodes),
        )


def test_the_budget_of_a_team_counts_for_all_its_members(machine, here, there):
    team = Team.objects.create(organisation=Organisation.objects.create(name="uni"), name="optics")
    for who in (here.root, here.person):
        TeamMembership.objects.create(team=team, identity=who, role=Role.objects.get(name="deployer"))
    budgets.set_budget(team, Money.parse("2 EUR"))
    assert {name for name, _ in spends(here.person, 2, team=team)} == {"root", "person"}
    tree = factories.make_ensemble({"one": factories.make_allocation()})
    with pytest.raises(Refusal, match="uni/optics has spent"):
        factories.submit_ensemble(here.node, here.root, tree, team=team)
    assert factories.submit_ensemble(here.node, here.root, tree)


def test_exhausted_budget_stops_an_update_from_moving_work_to_another_site(machine, here, there):
    offer_capacity(here)

    def version(peer):
        tree = {
            "allocations": {"one": factories.make_allocation("service")},
            "nodes": {"n": {"allocations": ["one"]}},
        }
        tree["nodes"]["n"]["peer"] = peer
        return tree

    row = factories.submit_ensemble(here.node, here.root, version(here.node.peer_id))
    updates.run_until_settled(row)
    budgets.set_budget(here.root, Money.parse("0 EUR"))
    updates.change_ensemble(row, version(there.peer_id))
    machine.passes(1)
    updates.run_until_settled(row)
    collect_bids(row)
    updates.run_until_settled(row)
    update = row.updates.get()
    assert (update.state, "commit" in there.told) == (
        "undone",
        False,
    ) and "budget is used up" in update.reason
