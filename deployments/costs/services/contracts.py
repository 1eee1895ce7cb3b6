"""Proposes, accepts and ends contracts, and exchanges copies of contracts and statements with the other site."""

from datetime import datetime, timedelta
from typing import Final

from django.db import transaction
from django.db.models import Max, Q, QuerySet
from django.utils import timezone

from capabilities.key.custody import node_key
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import can_see_all_deployments
from deployments.costs.rules.contract import (
    PREFIX,
    ContractEvent,
    ContractState,
    SignedContract,
    derive_contract_did,
    require_contract_transition,
)
from deployments.costs.rules.signed_documents import Deed
from deployments.costs.rules.spans import CLOCK_SKEW_MAX_S, to_epoch_second
from deployments.costs.rules.statement import SIGNED, StatementState
from deployments.costs.rules.terms import Terms
from deployments.costs.services.charges import sync_rent_charge
from deployments.models import Charge, Contract, Deployment, Statement
from deployments.rules import states
from deployments.rules.events import EventKind, News
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.availability import ContractEndsEarly
from node.models import Peer
from node.notices.rules import Kind
from node.notices.services import notify_operators
from node.pages.live import publish_live_update
from node.peers.rules.delivery import RefusedThere
from node.peers.selectors.names import get_site_name
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.selectors import host_node
from node.wake import NETWORK_QUEUE, enqueue_on_commit

# Pages about costs listen to this live group.
LIVE: Final = "site.costs"
PROPOSALS_A_DAY: Final = 20
ID_MIN: Final = 4

# They lie below the capability that pooled sites have of each other.
CONTRACT: Final = "/dms/deployment/contract"
STATEMENT: Final = "/dms/deployment/statement"
DELIVER_TASK: Final = "workers.tasks.costs.tell"
EARLY: Final = "statement_early"
AFTER_REFUSAL: Final = timedelta(minutes=5)
# A site that was restored from a backup gets back a contract that still runs.
RESEND_INTERVAL: Final = timedelta(days=1)


def get_signing_did() -> str:
    """Return the DID with which this site signs."""
    return host_node().identity.did


def format_contract_path(row: Contract) -> str:
    """Return the path of a contract's page."""
    return f"/costs/contracts/{row.did.removeprefix(PREFIX)}/"


def contracts_visible_to(identity: Identity) -> QuerySet[Contract]:
    """Return all contracts for an operator. Other people see those under which they could deploy."""
    return (
        Contract.objects.all()
        if can_see_all_deployments(identity)
        else Contract.objects.filter(given=False, signed=True)
    )


def require_contract(identity: Identity, text: str) -> Contract:
    """Return the contract with this DID, or with this beginning of its id. Raise Refusal."""
    start = text.removeprefix(PREFIX)
    rows = contracts_visible_to(identity).filter(did__startswith=PREFIX + start)
    matches = list(rows[:2]) if len(start) >= ID_MIN else []
    if len(matches) != 1:
        refusal = not_found("contract", text[:100])
        refusal.hint = f"give its DID, or the beginning of its id as {DMS} costs contract list shows it"
        raise refusal
    return matches[0]


def propose_contract(terms: Terms, now: datetime) -> Contract:
    """Sign terms that this site has made, and send them to the other party."""
    terms.check()
    paper = SignedContract(contract_did=derive_contract_did(terms), terms=terms).signed(node_key())
    row = _build_row(paper)
    with transaction.atomic():
        schedule_delivery(row, now)
        _save_contract(row, paper)
    return row


def accept_contract(did: str, now: datetime) -> Contract:
    """Sign what the other site has proposed."""
    with transaction.atomic():
        row = Contract.objects.select_for_update(no_key=True).get(pk=did)
        require_contract_transition(row.paper.state(now, row.settled_at), ContractEvent.ACCEPTED)
        if get_signing_did() in row.paper.signers:
            detail = f"this site has proposed the contract, so {get_site_name(row.site)} has to accept it"
            raise Refusal("contract_state", detail, status=409)
        schedule_delivery(row, now)
        _save_contract(row, row.paper.signed(node_key()).with_act(node_key(), Deed.ACCEPT, now))
    return row


def terminate_contract(did: str, now: datetime) -> Contract:
    """Give notice of a contract. A proposal is withdrawn or declined at once."""
    with transaction.atomic():
        row = Contract.objects.select_for_update(no_key=True).get(pk=did)
        paper = row.paper
        require_contract_transition(paper.state(now, row.settled_at), ContractEvent.TERMINATE)
        ends = f"it ends on {paper.ends_at:%Y-%m-%d %H:%M} UTC"
        if paper.find_act(Deed.TERMINATE):
            raise Refusal(
                "contract_state", f"a site has given notice of the contract already: {ends}", status=409
            )
        if paper.is_fully_signed and not paper.terms.termination_option.allowed:
            raise Refusal(
                "termination_not_allowed", f"the contract does not allow a notice: {ends}", status=409
            )
        schedule_delivery(row, now)
        _save_contract(
            row, paper.with_act(node_key(), Deed.TERMINATE if paper.is_fully_signed else Deed.WITHDRAW, now)
        )
    _notify_deployments(row)
    return row


def receive_contract(sender: str, paper: SignedContract, now: datetime) -> None:
    """Add what the other party's copy has to this site's. Raise Refusal if it is forged, altered or replayed."""
    paper.verify()
    paper.require_parties(sender, get_signing_did())
    latest = max([paper.terms.proposed_at, *(act.timestamp for act in paper.acts)])
    if to_epoch_second(latest) > to_epoch_second(now) + CLOCK_SKEW_MAX_S:
        raise paper.build_refusal(
            "forged", f"it is dated {latest:%Y-%m-%d %H:%M} UTC, which has not come yet"
        )
    with transaction.atomic():
        row = Contract.objects.select_for_update(no_key=True).filter(pk=paper.contract_did).first()
        before = row.paper if row else None
        joined = _merge_copies(row, paper) if row else _validate_new_contract(paper, now)
        if joined is not None:
            row = row or _build_row(paper)
            if joined.has_more_than(paper):
                schedule_delivery(row, now)
            elif row.untold:
                row.untold, row.trouble = False, ""
            _save_contract(row, joined)
            if joined != before:
                _notify_contract_change(row)
    assert row is not None
    if joined is None:
        schedule_redelivery(row, now)
        raise paper.build_refusal("replayed", f"this site has a later copy, which is {row.paper.state(now)}")
    if before is not None and joined.ends_at < before.ends_at:
        _notify_deployments(row)


def _validate_new_contract(paper: SignedContract, now: datetime) -> SignedContract:
    """Return a contract that this site does not have; raise Refusal if it takes no such proposal."""
    if not paper.is_fully_signed and paper.terms.duration.end_date <= now:
        raise paper.build_refusal("replayed", "it is a proposal whose time is over")
    today = Contract.objects.filter(
        site__in=paper.parties, signed=False, created_at__gt=now - timedelta(days=1)
    )
    if not paper.is_fully_signed and today.count() >= PROPOSALS_A_DAY:
        raise Refusal(
            "too_many_contracts", f"a site takes {PROPOSALS_A_DAY} proposals a day of another", status=429
        )
    return paper


def _merge_copies(row: Contract, theirs: SignedContract) -> SignedContract | None:
    """Return both copies as one; None if theirs is outdated.

    An acceptance and a withdrawal may cross. The withdrawal wins, unless its site had the acceptance already.
    """
    ours = row.paper
    if theirs.find_act(Deed.WITHDRAW) and (accepted := ours.find_act(Deed.ACCEPT)):
        return theirs if row.untold and accepted.initiated_by != row.site else None
    if theirs.find_act(Deed.ACCEPT) and ours.find_act(Deed.WITHDRAW):
        return None
    return None if ours.has_more_than(theirs) and not theirs.has_more_than(ours) else ours.merge(theirs)


def _build_row(paper: SignedContract) -> Contract:
    provider, requestor = paper.parties
    as_provider = provider == get_signing_did()
    return Contract(did=paper.contract_did, site=requestor if as_provider else provider, given=as_provider)


def _save_contract(row: Contract, paper: SignedContract) -> None:
    row.document, row.paper = paper.wire(), paper
    row.signed, row.leave_at, row.ends_at = paper.is_fully_signed, paper.leave_at, paper.ends_at
    row.save()
    sync_rent_charge(row)
    publish_live_update(LIVE)


def _notify_contract_change(row: Contract) -> None:
    paper, who = row.paper, get_site_name(row.site)
    theirs = [act.deed for act in paper.acts if act.initiated_by == row.site]
    titles = {
        Deed.ACCEPT: f"{who} has accepted {row}",
        Deed.WITHDRAW: f"{who} has called off the proposal of {row}",
        Deed.TERMINATE: f"{who} has given notice: {row} ends on {paper.ends_at:%Y-%m-%d %H:%M} UTC",
    }
    if theirs or not paper.acts:
        title = titles[theirs[-1]] if theirs else f"{who} proposes a contract"
        price = paper.terms.payment_details.words
        notify_operators(
            Kind.CONTRACT,
            key=f"{row.did} {len(theirs)}",
            title=title,
            text=price,
            path=format_contract_path(row),
        )


def _notify_deployments(row: Contract) -> None:
    """Tell the owners of what runs under a contract that it ends early."""
    live = Q(allocations__contract=row, allocations__desired__in=states.WANTED, status__in=states.UNFINISHED)
    event = ContractEndsEarly(str(row), get_site_name(row.site), row.ends_at)
    for deployment in Deployment.objects.filter(pk__in=Deployment.objects.filter(live).values("pk")):
        with transaction.atomic():
            record_timeline_event(deployment, EventKind.NOTICE, event, news=News.EVICTED)
            broadcast_deployment_change(deployment)


def settle_contracts(now: datetime) -> None:
    """Settle the ended contracts whose charges are all in statements that are paid."""
    for row in Contract.objects.filter(
        signed=True, settled_at=None, ends_at__lt=now - timedelta(seconds=CLOCK_SKEW_MAX_S)
    ):
        if row.paper.state(now) in (ContractState.TERMINATED, ContractState.COMPLETED) and _is_paid(row):
            Contract.objects.filter(pk=row.pk).update(settled_at=now)
            publish_live_update(LIVE)


def _is_paid(row: Contract) -> bool:
    start = to_epoch_second(row.paper.starts_at) - CLOCK_SKEW_MAX_S
    charges = Charge.objects.filter(site=row.site, given=row.given, end__gte=start, contract=row.did)
    last = charges.exclude(currency="").aggregate(last=Max("end"))["last"]
    if last is None:
        return True
    statements = Statement.objects.filter(site=row.site, given=row.given, end__gt=start, start__lte=last)
    statuses = list(statements.values_list("standing", "end"))
    unpaid = any(status not in (StatementState.PAID, StatementState.NOTHING_DUE) for status, _ in statuses)
    return not unpaid and any(status in SIGNED and end >= last for status, end in statuses)


def schedule_delivery[Row: (Contract, Statement)](row: Row, now: datetime) -> None:
    """Note on a row, before it is saved, that the other site has to get its copy."""
    row.untold, row.tell_at, row.trouble = True, now, ""
    enqueue_on_commit(DELIVER_TASK, row.site, queue=NETWORK_QUEUE)


def schedule_redelivery[Row: (Contract, Statement)](row: Row, now: datetime) -> None:
    """Send a copy to a site that has shown an older one. Two sites that refuse each other do so only slowly."""
    later = Q(tell_at=None) | Q(tell_at__gt=now + AFTER_REFUSAL)
    if type(row).objects.filter(later, pk=row.pk).update(tell_at=now):
        enqueue_on_commit(DELIVER_TASK, row.site, queue=NETWORK_QUEUE)


def list_sites_awaiting_delivery(now: datetime) -> set[str]:
    """Return the sites for which a copy waits."""
    due = (
        kind.objects.filter(tell_at__lte=now).order_by().values_list("site", flat=True)
        for kind in (Contract, Statement)
    )
    return {site for sites in due for site in sites}


def deliver_signed_documents(peer: Peer) -> None:
    """Send the copies that wait for a site. Raise Refusal if it cannot be reached."""
    due = Q(site=peer.did, tell_at__lte=timezone.now())
    for contract in Contract.objects.filter(due).order_by("created_at"):
        _deliver_document(
            peer, contract, CONTRACT, "Contract", again=contract.ends_at > timezone.now() + RESEND_INTERVAL
        )
    for statement in Statement.objects.filter(due).order_by("start"):
        _deliver_document(peer, statement, STATEMENT, "Statement")


def _deliver_document[Row: (Contract, Statement)](
    peer: Peer, row: Row, behavior: str, field_name: str, *, again: bool = False
) -> None:
    # A change of the row meanwhile has given it another time.
    unchanged = type(row).objects.filter(pk=row.pk, tell_at=row.tell_at)
    try:
        invoke_peer(build_peer_destination(peer), behavior, {field_name: row.document}, rounds=1)
    except RefusedThere as refusal:
        pause = timedelta() if refusal.code == EARLY else AFTER_REFUSAL
        unchanged.update(trouble=refusal.detail[:500], tell_at=timezone.now() + pause)
    except Refusal as refusal:
        unchanged.update(trouble=refusal.detail[:500])
        raise
    else:
        unchanged.update(
            untold=False, trouble="", tell_at=timezone.now() + RESEND_INTERVAL if again else None
        )
