"""Proposes, accepts and ends contracts, and takes the other site's copies."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Max, Q, QuerySet

from capabilities.key.custody import node_key
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import can_see_all_deployments
from deployments.billing.cost.rules.contract import (
    PREFIX,
    ContractEvent,
    ContractState,
    SignedContract,
    after,
    did_for,
)
from deployments.billing.cost.rules.papers import Deed
from deployments.billing.cost.rules.spans import CLOCKS_S, second
from deployments.billing.cost.rules.statement import SIGNED, StatementState
from deployments.billing.cost.rules.terms import Terms
from deployments.billing.cost.services.charges import rent_follow
from deployments.billing.cost.services.exchange import SINCE, tell_again, tell_soon
from deployments.models import Charge, Contract, Deployment, Statement
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.services.timeline import announce, record
from node.models import Peer
from node.notice.rules.kinds import Kind
from node.notice.services import notify_operators
from node.pages.live import publish_live_update
from node.peers.selectors.names import get_site_name
from node.selectors import host_node

# Pages about costs listen to this live group.
LIVE: Final = "site.costs"
PROPOSALS_A_DAY: Final = 20
ID_MIN: Final = 4


def own_did() -> str:
    """Return the DID with which this site signs."""
    return host_node().identity.did


def page_of(row: Contract) -> str:
    """Return the path of a contract's page."""
    return f"/costs/contracts/{row.did.removeprefix(PREFIX)}/"


def contracts_visible_to(identity: Identity) -> QuerySet[Contract]:
    """Return all contracts for an operator. Other people see those under which they could deploy."""
    return (
        Contract.objects.all()
        if can_see_all_deployments(identity)
        else Contract.objects.filter(given=False, signed=True)
    )


def contract_get(identity: Identity, text: str) -> Contract:
    """Return the contract with this DID, or with this beginning of its id. Raise Refusal."""
    start = text.removeprefix(PREFIX)
    rows = contracts_visible_to(identity).filter(did__startswith=PREFIX + start)
    found = list(rows[:2]) if len(start) >= ID_MIN else []
    if len(found) != 1:
        refusal = not_found("contract", text[:100])
        refusal.hint = f"give its DID, or the beginning of its id as {DMS} contract list shows it"
        raise refusal
    return found[0]


def contract_propose(terms: Terms, now: datetime) -> Contract:
    """Sign terms that this site has made, and send them to the other party."""
    terms.check()
    paper = SignedContract(contract_did=did_for(terms), terms=terms).signed(node_key())
    row = _row_for(paper)
    peer = Peer.objects.get(did=row.site)
    if peer.greeted_at and not peer.has_min_release(SINCE):
        detail = f"{peer} runs an earlier release, which has no contracts"
        raise Refusal("earlier_release", detail, status=409, hint=f"it needs release {SINCE}")
    with transaction.atomic():
        tell_soon(row, now)
        _keep(row, paper)
    return row


def contract_accept(did: str, now: datetime) -> Contract:
    """Sign what the other site has proposed."""
    with transaction.atomic():
        row = Contract.objects.select_for_update(no_key=True).get(pk=did)
        after(row.paper.state(now, row.settled_at), ContractEvent.ACCEPTED)
        if own_did() in row.paper.signers:
            detail = f"this site has proposed the contract, so {get_site_name(row.site)} has to accept it"
            raise Refusal("contract_state", detail, status=409)
        tell_soon(row, now)
        _keep(row, row.paper.signed(node_key()).with_act(node_key(), Deed.ACCEPT, now))
    return row


def contract_terminate(did: str, now: datetime) -> Contract:
    """Give notice of a contract. A proposal is withdrawn or declined at once."""
    with transaction.atomic():
        row = Contract.objects.select_for_update(no_key=True).get(pk=did)
        paper = row.paper
        after(paper.state(now, row.settled_at), ContractEvent.TERMINATE)
        ends = f"it ends on {paper.ends_at:%Y-%m-%d %H:%M} UTC"
        if paper.act(Deed.TERMINATE):
            raise Refusal(
                "contract_state", f"a site has given notice of the contract already: {ends}", status=409
            )
        if paper.complete and not paper.terms.termination_option.allowed:
            raise Refusal(
                "termination_not_allowed", f"the contract does not allow a notice: {ends}", status=409
            )
        tell_soon(row, now)
        _keep(row, paper.with_act(node_key(), Deed.TERMINATE if paper.complete else Deed.WITHDRAW, now))
    _tell_work(row)
    return row


def contract_take(sender: str, paper: SignedContract, now: datetime) -> None:
    """Add what the other party's copy has to this site's. Raise Refusal if it is forged, altered or replayed."""
    paper.verify()
    paper.check_between(sender, own_did())
    latest = max([paper.terms.proposed_at, *(one.timestamp for one in paper.acts)])
    if second(latest) > second(now) + CLOCKS_S:
        raise paper.refusal("forged", f"it is dated {latest:%Y-%m-%d %H:%M} UTC, which has not come yet")
    with transaction.atomic():
        row = Contract.objects.select_for_update(no_key=True).filter(pk=paper.contract_did).first()
        before = row.paper if row else None
        joined = _joined(row, paper) if row else _first(paper, now)
        if joined is not None:
            row = row or _row_for(paper)
            if joined.has_more_than(paper):
                tell_soon(row, now)
            elif row.untold:
                row.untold, row.trouble = False, ""
            _keep(row, joined)
            if joined != before:
                _tell_operators(row)
    assert row is not None
    if joined is None:
        tell_again(row, now)
        raise paper.refusal("replayed", f"this site has a later copy, which is {row.paper.state(now)}")
    if before is not None and joined.ends_at < before.ends_at:
        _tell_work(row)


def _first(paper: SignedContract, now: datetime) -> SignedContract:
    """Return a contract that this site does not have; raise Refusal if it takes no such proposal."""
    if not paper.complete and paper.terms.duration.end_date <= now:
        raise paper.refusal("replayed", "it is a proposal whose time is over")
    today = Contract.objects.filter(
        site__in=paper.parties, signed=False, created_at__gt=now - timedelta(days=1)
    )
    if not paper.complete and today.count() >= PROPOSALS_A_DAY:
        raise Refusal(
            "too_many_contracts", f"a site takes {PROPOSALS_A_DAY} proposals a day of another", status=429
        )
    return paper


def _joined(row: Contract, theirs: SignedContract) -> SignedContract | None:
    """Return both copies as one; None if theirs is outdated.

    An acceptance and a withdrawal may cross. The withdrawal wins, unless its site had the acceptance already.
    """
    ours = row.paper
    if theirs.act(Deed.WITHDRAW) and (accepted := ours.act(Deed.ACCEPT)):
        return theirs if row.untold and accepted.initiated_by != row.site else None
    if theirs.act(Deed.ACCEPT) and ours.act(Deed.WITHDRAW):
        return None
    return None if ours.has_more_than(theirs) and not theirs.has_more_than(ours) else ours.joined(theirs)


def _row_for(paper: SignedContract) -> Contract:
    provider, requestor = paper.parties
    given = provider == own_did()
    return Contract(did=paper.contract_did, site=requestor if given else provider, given=given)


def _keep(row: Contract, paper: SignedContract) -> None:
    row.document, row.paper = paper.wire(), paper
    row.signed, row.leave_at, row.ends_at = paper.complete, paper.leave_at, paper.ends_at
    row.save()
    rent_follow(row)
    publish_live_update(LIVE)


def _tell_operators(row: Contract) -> None:
    paper, who = row.paper, get_site_name(row.site)
    theirs = [one.deed for one in paper.acts if one.initiated_by == row.site]
    said = {
        Deed.ACCEPT: f"{who} has accepted {row}",
        Deed.WITHDRAW: f"{who} has called off the proposal of {row}",
        Deed.TERMINATE: f"{who} has given notice: {row} ends on {paper.ends_at:%Y-%m-%d %H:%M} UTC",
    }
    if theirs or not paper.acts:
        title = said[theirs[-1]] if theirs else f"{who} proposes a contract"
        words = paper.terms.payment_details.words
        notify_operators(
            Kind.CONTRACT, key=f"{row.did} {len(theirs)}", title=title, text=words, path=page_of(row)
        )


def _tell_work(row: Contract) -> None:
    """Tell the owners of what runs under a contract that it ends early."""
    live = Q(allocations__contract=row, allocations__desired__in=states.WANTED, status__in=states.UNFINISHED)
    text = f"{row} with {get_site_name(row.site)} ends on {row.ends_at:%Y-%m-%d %H:%M} UTC: then its work moves or stops"
    for deployment in Deployment.objects.filter(pk__in=Deployment.objects.filter(live).values("pk")):
        with transaction.atomic():
            record(deployment, EventKind.NOTICE, text, news=News.EVICTED)
            announce(deployment)


def contracts_settle(now: datetime) -> None:
    """Settle the ended contracts whose charges are all in statements that are paid."""
    for row in Contract.objects.filter(
        signed=True, settled_at=None, ends_at__lt=now - timedelta(seconds=CLOCKS_S)
    ):
        if row.paper.state(now) in (ContractState.TERMINATED, ContractState.COMPLETED) and _paid(row):
            Contract.objects.filter(pk=row.pk).update(settled_at=now)
            publish_live_update(LIVE)


def _paid(row: Contract) -> bool:
    begin = second(row.paper.starts_at) - CLOCKS_S
    charges = Charge.objects.filter(site=row.site, given=row.given, end__gte=begin, contract=row.did)
    last = charges.exclude(currency="").aggregate(last=Max("end"))["last"]
    if last is None:
        return True
    statements = Statement.objects.filter(site=row.site, given=row.given, end__gt=begin, start__lte=last)
    found = list(statements.values_list("standing", "end"))
    unpaid = any(standing not in (StatementState.PAID, StatementState.NOTHING_DUE) for standing, _ in found)
    return not unpaid and any(standing in SIGNED and end >= last for standing, end in found)
