"""Behaviors between orchestrator and provider: bids, parts, reports, and the announcement of a shutdown."""

from typing import Any

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.bids.rules.sampling import Wave
from deployments.bids.services.sampling import format_lot_key
from deployments.costs.services.budgets import compute_budget_share_s
from deployments.engine import provider
from deployments.models import Deployment, Part
from deployments.remote import messages
from deployments.remote.messages import GoodbyeResponse
from deployments.remote.services import jobs
from deployments.remote.services.bids import SEND_BIDS_TASK, respond_to_bid_request
from deployments.remote.services.goodbye import GOODBYE, announce_shutdown, record_goodbye
from deployments.remote.services.grants import grant_ensemble_access
from deployments.remote.services.parts import load_part_lease
from deployments.remote.services.received_reports import receive_job_report, receive_site_bids
from deployments.remote.services.reports import respond_with_job_report
from node.actors.actor import get_local_actor
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty
from node.logger.rules.spans import set_span_attributes
from node.peers.services.connections import measure_peer_bandwidth_kbps, measure_peer_rtt_ms
from node.wake import NETWORK_QUEUE, enqueue_on_commit

STATE = "/dms/ensemble/{id}/state"
REPORT = "/dms/ensemble/{id}/report"


@behavior(
    "/dms/deployment/request",
    request=messages.BidRequestMessage,
    response=messages.BidsMessage,
    topic="/nunet/deployment",
)
def deployment_request(call: Call, request: messages.BidRequestMessage) -> messages.BidsMessage:
    """Ask this site's nodes for bids: each answers with a signed bid, or a signed refusal with every reason.

    A request by gossip asks only the sites drawn for its wave. After the first wave, sites that cannot bid do not
    answer. The bids then come in a message of their own.
    """
    set_span_attributes(deployment=request.id)
    document = request.wire()
    plan, sample = document.pop("Plan", False), document.pop("Sample", None)
    wave = _parse_wave(sample) if sample else None
    if wave and not wave.includes_provider(format_lot_key(request.id, request.nonce), get_local_actor().did):
        return messages.BidsMessage(ensemble_id=request.id, nonce=request.nonce, bids=[])
    bids = respond_to_bid_request(call.invoker, document, call.now, binding=not plan)
    # Refusals are useful from the first, small wave, but not from thousands of sites.
    first = wave is None or wave.number == 0
    if call.no_reply and not plan and (first or any("V1" in bid for bid in bids)):
        enqueue_on_commit(SEND_BIDS_TASK, call.invoker.did, request.id, request.nonce, queue=NETWORK_QUEUE)
    return messages.BidsMessage(ensemble_id=request.id, nonce=request.nonce, bids=bids)


def _parse_wave(sample: dict[str, Any]) -> Wave:
    try:
        return Wave.parse(sample)
    except ValueError as error:
        raise Refusal("invalid_request", f"Sample: {error}", status=400) from None


@behavior("/dms/deployment/bid", request=messages.BidsMessage, response=messages.Taken)
def deployment_bid(call: Call, request: messages.BidsMessage) -> messages.Taken:
    """Send bids for an ensemble that this site orchestrates; late or repeated ones have no effect."""
    reason = receive_site_bids(call.invoker.did, request.ensemble_id, request.nonce, request.wire(), call.now)
    return messages.Taken(ok=not reason, error=reason)


@behavior("/dms/deployment/constraint/edge", request=messages.EdgeRequest, response=messages.EdgeResponse)
def deployment_edge(call: Call, request: messages.EdgeRequest) -> messages.EdgeResponse:
    """Measure the round trip from this site to another one, and the bandwidth if the request limits it."""
    try:
        rtt_ms = round(measure_peer_rtt_ms(request.did), 3)
        bw_kbps = (
            round(measure_peer_bandwidth_kbps(request.did, NUMBERS.edge_timeout_s / 2), 1)
            if request.bw
            else None
        )
    except Refusal as refusal:
        return messages.EdgeResponse(ok=False, error=refusal.detail)
    near = not request.rtt or rtt_ms <= request.rtt
    wide = bw_kbps is None or bw_kbps >= request.bw
    return messages.EdgeResponse(ok=near and wide, rtt_ms=rtt_ms, bw_kbps=bw_kbps)


@behavior(
    "/dms/deployment/part",
    request=messages.PartRequest,
    response=messages.JobState,
    changes=True,
    audit="change its work for {EnsembleID:deployment}",
)
def deployment_part(call: Call, request: messages.PartRequest) -> messages.JobState:
    """Make this site's job of a deployment what its orchestrator wants; the response has its state, and reports follow.

    New instances are committed, all or none. A message with a generation that the job has reached changes nothing.
    """
    deployment = provider.accept_part_request(call.invoker, request, call.now)
    grant_ensemble_access(call.invoker.did, request.ensemble_id)
    return _build_job_state(deployment)


@behavior(STATE, request=messages.StateRequest, response=messages.JobState)
def ensemble_state(call: Call, request: messages.StateRequest) -> messages.JobState:
    """Return the state of an ensemble's job on this site; the request also confirms that the job is still wanted."""
    deployment, job = jobs.get_job(call.invoker, call.ensemble_id, request.epoch)
    jobs.record_job_confirmation(job, call.now, request.lease_s, request.budget_s)
    grant_ensemble_access(call.invoker.did, call.ensemble_id)
    return _build_job_state(deployment)


@behavior(REPORT, request=messages.JobState, response=messages.Wanted)
def ensemble_report(call: Call, request: messages.JobState) -> messages.Wanted:
    """Report the state of a job to its orchestrator; the response says whether the job is still wanted."""
    if request.ensemble_id != call.ensemble_id:
        raise Refusal("invalid_request", "EnsembleID is not the ensemble of the path", status=400)
    reason = receive_job_report(call.invoker.did, request, call.now)
    parts = Part.objects.filter(site=call.invoker.did, deployment=request.ensemble_id, epoch=request.epoch)
    if reason or (part := parts.first()) is None:
        return messages.Wanted(wanted=not reason, why=reason)
    budget_s = compute_budget_share_s(part, call.now)
    return messages.Wanted(wanted=True, lease_s=load_part_lease(part).seconds, budget_s=budget_s)


def _build_job_state(deployment: Deployment) -> messages.JobState:
    return respond_with_job_report(deployment.pk, timezone.now())


@behavior(
    "/dms/node/onboarding/goodbye",
    request=Empty,
    response=GoodbyeResponse,
    changes=True,
    audit="announce a shutdown",
)
def say_goodbye(call: Call, request: Empty) -> GoodbyeResponse:
    """Tell other sites that this one is about to shut down, and return what keeps running. It stops nothing."""
    return announce_shutdown(call.invoker, call.now)


@behavior(GOODBYE, request=Empty, response=Empty)
def receive_goodbye(call: Call, request: Empty) -> Empty:
    """Say that the sending site shuts down, so that it shows as offline at once. Leases stay as they are."""
    record_goodbye(call.invoker.did, call.now)
    return Empty()
