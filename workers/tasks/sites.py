"""Tasks that deal with other sites for deployments, on the queue `network`: bids, parts, and reports of jobs."""

import logging

from celery import shared_task
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.did import decode_did_key
from capabilities.rules.refusal import Refusal
from deployments.bids.services import rounds
from deployments.engine import advance, provider
from deployments.engine.advance import deployment_advance
from deployments.lending.services import SWEEP_TASK
from deployments.models import BidRequest, Deployment, Part
from deployments.monitoring.tracing import trace_deployment_task
from deployments.moves import offline_jobs
from deployments.placement.edges import measure_round_edges
from deployments.queue.services import queue
from deployments.remote.messages import BidsMessage
from deployments.remote.services import bids as received_requests
from deployments.remote.services import jobs, part_messages, parts
from deployments.remote.services.bids import SEND_BIDS_TASK
from deployments.remote.services.grants import grant_ensemble_access
from deployments.remote.services.received_reports import record_returned_sites
from deployments.services.timeline import REPORT_TASK
from node.models import Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services import connections
from node.peers.services.sending import build_peer_destination, invoke_peer
from node.wake import NETWORK_QUEUE
from node.workers.stopping import Interrupted
from workers.remote.bids import collect_remote_bids
from workers.remote.reports import send_job_report
from workers.runner.reconciliation import log_and_suppress
from workers.runtime.pool import PEER_REQUESTS, Lane, build_holder_lookup, send_once
from workers.runtime.task_locks import run_exclusively
from workers.volumes.remote import delete_remote_volume, list_remote_volumes_to_delete

logger = logging.getLogger(__name__)
BID = "/dms/deployment/bid"
# Each of these has its own lane in the pool, so that a site that does not answer delays only its own deployments.
PARTS = Lane("parts", NUMBERS.parts_at_once)
ROUNDS = Lane("rounds", NUMBERS.rounds_at_once)
REPORTS = Lane("reports", NUMBERS.reports_at_once, urgent=True)


@shared_task(name=rounds.COLLECT)
@ROUNDS(build_holder_lookup(BidRequest, "deployment__owner_id"))
@run_exclusively
@trace_deployment_task(BidRequest, span="collect")
def collect_bids(request_id: int) -> None:
    """Ask all sites of a bidding round for bids at once, and close the round when every reachable site has answered."""
    request = rounds.start_round_window(request_id, timezone.now())
    if request is None:
        return
    peers = list(Peer.objects.filter(did__in=request.asked))
    try:
        collect_remote_bids(request, peers)
        measure_round_edges(request)
    except Interrupted:
        rounds.release_round(request)
        raise
    rounds.close_round(request, timezone.now())
    deployment_advance(str(request.deployment_id))


@shared_task(name=SEND_BIDS_TASK)
@PEER_REQUESTS(lambda did, *_: (did,))
def send_bids(did: str, ensemble_id: str, nonce: int) -> None:
    """Send this site's bids to the site that asked by gossip, because gossip has no answers."""
    bids = received_requests.find_stored_bids(did, ensemble_id, nonce)
    if not bids:
        return
    try:
        peer = Peer.objects.filter(did=did, blocked_at=None).first()
        if peer is None:
            connections.connect_to_site(f"/p2p/{decode_did_key(did).peer_id()}")
            peer = Peer.objects.get(did=did)
        message = BidsMessage(ensemble_id=ensemble_id, nonce=nonce, bids=bids)
        invoke_peer(
            build_peer_destination(peer), BID, message.wire(), timeout_s=NUMBERS.bid_window_s, rounds=2
        )
    except Refusal as refusal:
        logger.info("the bids for %s of %s were not delivered: %s", ensemble_id[:8], did, refusal.detail)


@shared_task(name=parts.STEP_TASK)
@PARTS(build_holder_lookup(Part, "site"))
@trace_deployment_task(Part, span="step")
def advance_part(part_id: int) -> None:
    """Send the due messages to a part's site until there are no more, or the site does not answer."""
    while part := part_messages.claim_part(part_id, timezone.now()):
        try:
            accepted = _send_next_message(part)
        finally:
            part.release()
        if accepted is not None:
            deployment_advance(part.deployment_id)
        if not accepted and not part_messages.has_newer_generation(part):
            return


def _send_next_message(part: Part) -> bool | None:
    """Send the next message. Return whether the site accepted it, or None when there was none to send."""
    message = part_messages.find_due_part_message(part, timezone.now())
    if message is None:
        return None
    peer = Peer.objects.filter(did=part.site).first()
    try:
        if peer is None:
            raise Unreachable("address", f"this site no longer knows {part.site}")
        if part.state not in parts.ENDING:
            # Grant this first, because the site reports as soon as it has committed. The grant may also have expired
            # during a long interruption.
            grant_ensemble_access(part.site, part.deployment_id)
        if message.commits:
            # A volume that its owner has deleted must not come back with its files.
            for volume in list_remote_volumes_to_delete(peer):
                if volume.owner_id == part.deployment.owner_id:
                    delete_remote_volume(peer, volume)
        # Try only once, because the row says when to try again.
        response = invoke_peer(
            build_peer_destination(peer),
            message.behavior,
            message.payload,
            timeout_s=NUMBERS.part_ask_timeout_s,
            rounds=1,
        )
        part_messages.record_part_response(part, message, response.payload, timezone.now())
    except Unreachable as error:
        part_messages.record_part_unreachable(part, message, error.detail, timezone.now())
        return False
    except Refusal as refusal:
        part_messages.record_part_refusal(part, message, refusal, timezone.now())
        return False
    return True


@shared_task(name=REPORT_TASK)
@REPORTS(build_holder_lookup(Deployment, "site"))
@run_exclusively
def report_job_state(deployment_id: str) -> None:
    """Report the state of a job to its orchestrator, and repeat this while the state has changed meanwhile."""
    while send_job_report(deployment_id):
        pass


@shared_task(name=SWEEP_TASK)
@run_exclusively
def sweep_remote_work() -> None:
    """Do what a lost wake-up has left undone: open bidding rounds, due messages to parts, and due reports of jobs."""
    now = timezone.now()
    for request_id in rounds.list_uncollected_rounds(now):
        send_once(collect_bids.name, request_id, queue=NETWORK_QUEUE)
    for key in parts.list_due_parts(now):
        send_once(advance_part.name, key, queue=NETWORK_QUEUE)
    record_returned_sites(now)
    for deployment_id in (
        *advance.list_expired_jobs(now),
        *advance.list_silent_site_deployments(now),
        *queue.list_due_for_rebid(now),
    ):
        with log_and_suppress("advancing", deployment_id):
            deployment_advance(deployment_id)
    for deployment_id in provider.list_jobs_awaiting_resume():
        with log_and_suppress("resuming", deployment_id):
            provider.resume_evicted_job(deployment_id, now)
    for deployment_id, nodes in offline_jobs.map_overdue_jobs(now).items():
        with log_and_suppress("moving", deployment_id):
            offline_jobs.move_overdue_jobs(deployment_id, nodes, now)
    for job in jobs.list_jobs_due_to_report(now):
        send_once(report_job_state.name, job, queue=NETWORK_QUEUE)
