"""Sends this site's copies of contracts and statements to the other party, until they have arrived."""

from datetime import datetime, timedelta
from typing import Final

from django.db.models import Q
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.models import Contract, Statement
from node.models import Peer
from node.peers.rules.delivery import RefusedThere
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.wake import NETWORK_QUEUE, enqueue_on_commit

# They lie below the capability that pooled sites have of each other.
CONTRACT: Final = "/dms/deployment/contract"
STATEMENT: Final = "/dms/deployment/statement"
DELIVER_TASK: Final = "workers.tasks.costs.tell"
EARLY: Final = "statement_early"
AFTER_REFUSAL: Final = timedelta(minutes=5)
# A site that was restored from a backup gets back a contract that still runs.
RESEND_INTERVAL: Final = timedelta(days=1)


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
