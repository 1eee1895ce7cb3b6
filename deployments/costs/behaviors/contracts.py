"""Behaviors about contracts, under the paths of the original."""

import secrets
from datetime import datetime
from typing import Final

from capabilities.rules.refusal import Reason, Refusal
from deployments.costs.messages import (
    ContractCopy,
    ContractInfo,
    ContractList,
    ContractListRequest,
    ContractNamed,
    ContractParties,
    ContractRequest,
)
from deployments.costs.rules.contract import ContractState
from deployments.costs.rules.signed_documents import Deed
from deployments.costs.rules.terms import Duration, Participants, Terms
from deployments.costs.selectors import BillingSiteNames, require_known_site
from deployments.costs.services import contracts
from deployments.costs.services.contracts import CONTRACT
from deployments.models import Contract
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.selectors import get_own_site_name

CREATE, LIST, STATE, INFO, APPROVE, TERMINATE = (
    f"/dms/tokenomics/contract/{verb}"
    for verb in ("create", "list", "state", "info", "approve_local", "terminate")
)
ROLES: Final = {True: "provider", False: "requestor"}


def build_contract_info(row: Contract, now: datetime, names: BillingSiteNames | None = None) -> ContractInfo:
    """Return a contract for an answer."""
    paper = row.paper
    transitions, notice = paper.list_transitions(now, row.settled_at), paper.find_act(Deed.TERMINATE)
    return ContractInfo(
        **dict(paper.terms),
        contract_did=row.did,
        current_state=transitions[-1].to,
        transitions=transitions,
        signatures=paper.signatures,
        termination_started=notice and notice.timestamp,
        settled=row.settled_at is not None,
        role=ROLES[row.given],
        site=(names or BillingSiteNames()).name(row.site),
        awaits_us=transitions[-1].to is ContractState.PROPOSED and paper.terms.proposed_by == row.site,
        ends_at=row.ends_at,
        price=paper.terms.payment_details.words,
        resources=paper.terms.resource_configuration.words,
        trouble=row.trouble if row.untold else "",
    )


@behavior(CREATE, request=ContractRequest, response=ContractInfo, changes=True, audit="propose a contract")
def contract_create(call: Call, request: ContractRequest) -> ContractInfo:
    """Sign a contract and propose it to another site."""
    own, participants = contracts.get_signing_did(), request.participants
    provider, requestor = (
        own if name in ("", own, get_own_site_name()) else require_known_site(name).did
        for name in (participants.provider, participants.requestor)
    )
    if reasons := tuple(request.iter_unsupported_fields((provider, requestor))):
        raise Refusal(
            "contract_unsupported", reasons[0].message, status=422, hint=reasons[0].hint, reasons=reasons
        )
    if own not in (provider, requestor) or provider == requestor:
        reason = Reason("contract", "a contract is between this site and one other site", "participants")
        hint = "name the other site as `provider` or as `requestor`"
        raise Refusal("invalid_contract", reason.message, status=422, hint=hint, reasons=(reason,))
    terms = Terms(
        participants=Participants(provider=provider, requestor=requestor),
        resource_configuration=request.resource_configuration.to_terms(),
        duration=Duration(
            start_date=request.duration.start_date or call.now, end_date=request.duration.end_date
        ),
        termination_option=request.termination_option,
        payment_details=request.payment_details.to_terms(),
        contract_terms=request.contract_terms,
        proposed_by=own,
        proposed_at=call.now,
        nonce=secrets.token_hex(16),
    )
    return build_contract_info(contracts.propose_contract(terms, call.now), call.now)


@behavior(LIST, request=ContractListRequest, response=ContractList)
def contract_list(call: Call, request: ContractListRequest) -> ContractList:
    """List the contracts of this site. An operator sees all, and others those under which they could deploy."""
    rows, names = contracts.contracts_visible_to(call.invoker), BillingSiteNames()
    rows = rows.filter(given=request.role == "provider") if request.role else rows
    page = rows[request.offset : request.offset + request.limit]
    return ContractList(
        contracts=[build_contract_info(row, call.now, names) for row in page], total=rows.count()
    )


@behavior(STATE, request=ContractNamed, response=ContractInfo)
def contract_state(call: Call, request: ContractNamed) -> ContractInfo:
    """Return a contract with its state, and how it has come to that."""
    return build_contract_info(contracts.require_contract(call.invoker, request.contract_did), call.now)


@behavior(INFO, request=ContractNamed, response=ContractParties)
def contract_info(call: Call, request: ContractNamed) -> ContractParties:
    """Return the provider and the requestor of a contract."""
    provider, requestor = contracts.require_contract(call.invoker, request.contract_did).paper.parties
    return ContractParties(provider=provider, requestor=requestor)


@behavior(
    APPROVE,
    request=ContractNamed,
    response=ContractInfo,
    changes=True,
    audit="accept the contract {contract_did}",
)
def contract_approve(call: Call, request: ContractNamed) -> ContractInfo:
    """Accept and sign a contract that another site has proposed."""
    row = contracts.require_contract(call.invoker, request.contract_did)
    return build_contract_info(contracts.accept_contract(row.did, call.now), call.now)


@behavior(
    TERMINATE,
    request=ContractNamed,
    response=ContractInfo,
    changes=True,
    audit="end the contract {contract_did}",
)
def contract_terminate(call: Call, request: ContractNamed) -> ContractInfo:
    """Give notice of a contract, or withdraw or decline a proposal."""
    row = contracts.require_contract(call.invoker, request.contract_did)
    return build_contract_info(contracts.terminate_contract(row.did, call.now), call.now)


@behavior(CONTRACT, request=ContractCopy, response=Empty, changes=True, audit="send its copy of a contract")
def contract_copy(call: Call, request: ContractCopy) -> Empty:
    """Take another site's copy of a contract with this one: a proposal, its acceptance, or a notice."""
    contracts.receive_contract(call.invoker.did, request.contract, call.now)
    return Empty()
