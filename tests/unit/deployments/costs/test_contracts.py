"""Contracts: their terms, their states, and the copies that two sites send each other."""

import itertools
from datetime import timedelta

import pytest
from django.utils import timezone
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import ValidationError

from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from deployments.costs.behaviors.contracts import contract_create
from deployments.costs.messages import ContractRequest
from deployments.costs.rules.contract import (
    TRANSITIONS,
    ContractEvent,
    ContractState,
    SignedContract,
    derive_contract_did,
    require_contract_transition,
)
from deployments.costs.rules.signed_documents import Deed
from deployments.costs.services import contracts, statements
from deployments.models import Contract
from node.actors.registry import Call
from tests.support.deployments.billing import BY_TIME, DAY, HOUR, PartnerSite
from tests.support.examples import count_examples
from tests.support.node.fake_site import FakeSite

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def refused(act, *args):
    with pytest.raises(Refusal) as caught:
        act(*args)
    return caught.value


def state(row):
    row = Contract.objects.get(pk=row.pk)
    return row.paper.state(timezone.now(), row.settled_at)


def create(node, **changes):
    asked = {
        "participants": {"provider": "lab"},
        "duration": {"end_date": timezone.now() + timedelta(days=30)},
        "payment_details": BY_TIME | {"pricing_currency": "EUR"},
    }
    made = contract_create(
        Call(node.identity, node, timezone.now()), ContractRequest.model_validate(asked | changes)
    )
    return Contract.objects.get(pk=made.contract_did)


def accepted_by(lab, paper):
    return paper.signed(lab.other.key).with_act(lab.other.key, Deed.ACCEPT, timezone.now())


def test_contract_signed_by_both_sites_passes_through_all_states(node, lab, machine):
    start = timezone.now() + timedelta(days=1)
    row = create(node, duration={"start_date": start, "end_date": start + timedelta(days=2)})
    assert (state(row), row.untold, row.paper.parties) == ("PROPOSED", True, (lab.did, node.identity.did))
    lab.sends(accepted_by(lab, row.paper))
    assert state(row) == "ACCEPTED"
    machine.passes(DAY)
    assert state(row) == "ACTIVE"
    machine.passes(2 * DAY + HOUR)
    assert state(row) == "COMPLETED"
    contracts.settle_contracts(timezone.now())
    row = Contract.objects.get()
    row.paper.verify()
    events = [one.event for one in row.paper.list_transitions(timezone.now(), row.settled_at)]
    assert events == ["PROPOSE", "ACCEPTED", "ACTIVATE", "COMPLETE", "SETTLE"]


def test_contract_with_charges_is_settled_only_after_payment(lab, machine):
    row = lab.contract()
    guest = lab.guest("web", contract=row)
    guest.run("web")
    machine.passes(HOUR)
    guest.stop("web")
    contracts.terminate_contract(row.did, timezone.now())
    machine.passes(30 * DAY)

    def settled():
        contracts.settle_contracts(timezone.now())
        return state(row) == "SETTLED"

    assert not settled()
    statement = lab.signs(lab.claim())
    lab.does(statement, Deed.PAY, "transfer 7")
    assert not settled()
    statements.mark_statement_paid(statement.pk, None, timezone.now())
    assert settled()


def test_invalid_contract_state_transition_is_refused():
    for before, event in itertools.product(ContractState, ContractEvent):
        if (before, event) not in TRANSITIONS:
            assert refused(require_contract_transition, before, event).code == "contract_state"


def test_each_site_can_take_only_the_actions_allowed_for_its_role(node, lab, machine):
    now = timezone.now()
    assert "lab has to accept it" in refused(contracts.accept_contract, create(node).did, now).detail
    firm = lab.contract(termination_option={"allowed": False})
    assert "is ACTIVE" in refused(contracts.accept_contract, firm.did, now).detail
    assert refused(contracts.terminate_contract, firm.did, now).code == "termination_not_allowed"
    assert refused(lab.does, firm, Deed.TERMINATE).code == "contract_forged"
    loose = lab.contract(notice_s=HOUR)
    contracts.terminate_contract(loose.did, now)
    assert "given notice" in refused(contracts.terminate_contract, loose.did, now).detail
    machine.passes(HOUR)
    assert "is TERMINATED" in refused(contracts.terminate_contract, loose.did, timezone.now()).detail


def test_a_declined_or_outdated_proposal_cannot_be_accepted(lab, machine):
    declined, outdated = lab.proposal(), lab.proposal()
    for paper in (declined, outdated):
        lab.sends(paper)
    contracts.terminate_contract(declined.contract_did, timezone.now())
    assert refused(contracts.accept_contract, declined.contract_did, timezone.now()).code == "contract_state"
    machine.passes(100 * DAY)
    assert refused(contracts.accept_contract, outdated.contract_did, timezone.now()).code == "contract_state"


def test_altered_contract_is_refused_as_altered(lab):
    paper = lab.proposal()
    paper.terms.payment_details.fee_per_time_unit = "0.01"
    assert refused(lab.sends, paper).code == "contract_altered"
    assert not Contract.objects.exists()


def test_forged_contract_is_refused_as_forged(node, lab):
    ours = create(node).paper
    cheaper = ours.model_copy(deep=True)
    cheaper.terms.payment_details.fee_per_time_unit = "99"
    cheaper.contract_did = derive_contract_did(cheaper.terms)
    stranger, now = PrivateKey.generate(), timezone.now()
    for forged in (
        accepted_by(lab, cheaper),
        ours.signed(stranger).with_act(stranger, Deed.ACCEPT, now),
        ours.signed(lab.other.key),
        lab.proposal(proposed_by=node.identity.did),
        lab.proposal().with_act(lab.other.key, Deed.ACCEPT, now),
        lab.proposal().model_copy(update={"signatures": []}),
        ours.signed(lab.other.key).with_act(lab.other.key, Deed.ACCEPT, now + timedelta(hours=1)),
    ):
        assert refused(lab.sends, forged).code == "contract_forged"
    assert Contract.objects.get().paper == ours


def test_termination_notice_of_one_contract_cannot_end_another(lab):
    first, second = lab.contract().paper, lab.contract().paper
    notice = first.with_act(lab.other.key, Deed.TERMINATE, timezone.now()).acts[-1]
    assert (
        refused(lab.sends, second.model_copy(update={"acts": [*second.acts, notice]})).code
        == "contract_forged"
    )


def test_replayed_contract_is_refused_and_does_not_revive_an_ended_one(node, lab, machine):
    row = lab.contract()
    running = row.paper
    third = PartnerSite(node, FakeSite(name="third"))
    assert refused(third.sends, running).code == "contract_replayed"
    lab.does(row, Deed.TERMINATE)
    machine.passes(1)
    assert refused(lab.sends, running).code == "contract_replayed"
    assert state(row) == "TERMINATED"
    # The site may have been restored from a backup, so it gets the present copy.
    assert Contract.objects.get().tell_at == timezone.now()
    late = lab.proposal()
    machine.passes(101 * DAY)
    assert refused(lab.sends, late).code == "contract_replayed"


def test_receiving_a_contract_twice_changes_nothing(lab):
    paper = lab.proposal()
    lab.sends(paper)
    lab.sends(paper)
    assert Contract.objects.get().paper == paper


def test_a_site_that_was_restored_gets_its_contract_back(lab):
    paper = lab.contract().paper
    Contract.objects.all().delete()
    lab.sends(paper)
    assert state(Contract.objects.get()) == "ACTIVE"


def test_withdrawal_wins_over_a_concurrent_acceptance(node, lab):
    ours = create(node)
    contracts.terminate_contract(ours.did, timezone.now())
    assert refused(lab.sends, accepted_by(lab, ours.paper)).code == "contract_replayed"
    theirs = lab.proposal()
    lab.sends(theirs)
    row = contracts.accept_contract(theirs.contract_did, timezone.now())
    lab.sends(theirs.with_act(lab.other.key, Deed.WITHDRAW, timezone.now()))
    assert state(ours) == state(row) == "TERMINATED"


def test_site_cannot_withdraw_a_proposal_it_knows_was_accepted(lab):
    row = lab.contract(termination_option={"allowed": False})
    proposal = row.paper.model_copy(update={"signatures": row.paper.signatures[:1], "acts": []})
    assert (
        refused(lab.sends, proposal.with_act(lab.other.key, Deed.WITHDRAW, timezone.now())).code
        == "contract_replayed"
    )
    assert state(row) == "ACTIVE"


def test_number_of_open_proposals_per_site_is_limited(lab):
    for _ in range(contracts.PROPOSALS_A_DAY):
        lab.sends(lab.proposal())
    assert refused(lab.sends, lab.proposal()).code == "too_many_contracts"


@pytest.mark.parametrize(
    ("changes", "path"),
    [
        ({"solution_enabler_did": {"uri": "did:key:zThird"}}, "solution_enabler_did"),
        ({"payment_validator_did": "did:key:zThird"}, "payment_validator_did"),
        ({"metadata": {"contract_chain_role": "head"}}, "metadata.contract_chain_role"),
        ({"penalties": [{"condition": "late", "penalty": "1"}]}, "penalties"),
        ({"disable_billing": True}, "disable_billing"),
        (
            {"payment_details": BY_TIME | {"pricing_currency": "NTX", "payment_type": "blockchain"}},
            "payment_details.payment_type",
        ),
    ],
)
def test_unsupported_contract_field_is_refused_with_its_path(node, lab, changes, path):
    refusal = refused(lambda: create(node, **changes))
    assert (refusal.code, [one.path for one in refusal.reasons]) == ("contract_unsupported", [path])


def test_contract_in_the_format_of_the_original_dms_is_accepted(node, lab):
    row = create(
        node,
        participants={"provider": {"uri": node.identity.did}, "requestor": {"uri": lab.did}},
        solution_enabler_did={"uri": node.identity.did},
        resource_configuration={"cpu": {"cores": 2.5}, "ram": {"size": 1 << 30}},
        payment_details={
            "payment_model": "fixed_rental",
            "fixed_rental_amount": "5",
            "pricing_currency": "EUR",
        },
    )
    terms = row.paper.terms
    assert (row.given, terms.payment_details.cycle_s) == (True, HOUR)
    assert terms.resource_configuration.words == "2.5 cores, 1 GiB of memory"


def test_invalid_terms_are_refused_with_each_bad_field(node, lab):
    payment = {"payment_model": "periodic", "fee_per_deployment": "1", "pricing_currency": "EUR"}
    refusal = refused(lambda: create(node, payment_details=payment, duration={"end_date": timezone.now()}))
    assert [one.path.rpartition(".")[2] for one in refusal.reasons] == [
        "fee_per_time_unit",
        "time_unit",
        "fee_per_deployment",
        "end_date",
    ]
    assert refused(lambda: create(node, participants={})).code == "invalid_contract"
    assert refused(lambda: create(node, participants={"provider": "did:key:zUnknown"})).code == "not_found"


def test_any_timing_of_actions_gives_only_valid_state_transitions(lab):
    begin, key = timezone.now(), lab.other.key
    moments = st.integers(-5, 40).map(lambda number: begin + timedelta(seconds=number))

    @settings(max_examples=count_examples(1_000))
    @given(moments, st.none() | moments, st.none() | moments, st.integers(0, 10), moments)
    def check(start, accepted, ended, notice_s, now):
        end = max(start, begin) + timedelta(seconds=20)
        paper = lab.proposal(notice_s=notice_s, duration={"start_date": start, "end_date": end})
        if accepted:
            paper = paper.with_act(key, Deed.ACCEPT, accepted)
        if ended:
            paper = paper.with_act(key, Deed.TERMINATE if accepted else Deed.WITHDRAW, ended)
        found = paper.list_transitions(now)
        assert all(TRANSITIONS[one.before, one.event] is one.to for one in found)

    check()


def test_contract_with_any_changed_field_is_rejected(lab):
    document = lab.contract(notice_s=5, contract_terms="ä <b>").paper.wire()

    def places(value, path=()):
        items = (
            value.items()
            if isinstance(value, dict)
            else enumerate(value)
            if isinstance(value, list)
            else None
        )
        return (
            [path] if items is None else [one for name, item in items for one in places(item, (*path, name))]
        )

    @settings(max_examples=count_examples(1_000))
    @given(
        st.sampled_from(places(document)), st.none() | st.booleans() | st.integers() | st.text(max_size=30)
    )
    def check(path, value):
        changed = inner = SignedContract.model_validate(document).wire()
        for name in path[:-1]:
            inner = inner[name]
        inner[path[-1]] = value
        try:
            paper = SignedContract.model_validate(changed)
            paper.verify()
        except Refusal, ValidationError:
            return
        assert paper.wire() == document

    check()


def test_participants_field_name_of_the_original_dms_is_accepted(node, lab):
    asked = {
        "contract_participants": {"provider": {"uri": lab.did}, "requestor": {"uri": ""}},
        "resource_configuration": {"cpu": {"cores": 2, "clock_speed": 0}},
        "duration": {"end_date": timezone.now() + timedelta(days=30)},
        "payment_details": BY_TIME | {"pricing_currency": "EUR"},
    }
    made = contract_create(Call(node.identity, node, timezone.now()), ContractRequest.model_validate(asked))
    terms = Contract.objects.get(pk=made.contract_did).paper.terms
    assert (terms.participants.provider, terms.resource_configuration.cpu.model_dump()) == (
        lab.did,
        {"cores": 2},
    )
    fast = {"cpu": {"cores": 2, "clock_speed": 3e9}}
    assert refused(lambda: create(node, resource_configuration=fast)).code == "contract_unsupported"
