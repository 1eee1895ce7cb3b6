"""Sends and stores the news that a site goes away. Without it, the others notice the silence a little later."""

from datetime import datetime
from typing import Final
from uuid import UUID

from django.db import transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.costs.services.budgets import compute_budget_share_s
from deployments.models import Allocation, Deployment, Job, Part
from deployments.models.deployment import EXPECTED_TO_RUN
from deployments.remote.messages import GoodbyeResponse, RunningWork
from deployments.remote.rules import resolve_offline_limit_s
from deployments.remote.services.parts import list_site_machines, load_part_lease
from deployments.remote.services.reports import stop_job_of_ended_site
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.selectors import allocations_visible_to
from deployments.services.stop import ADVANCE_TASK
from deployments.services.timeline import record_timeline_event
from deployments.statements.availability import LendingSiteShutDown
from node.hosts.rules import get_own_leader_term
from node.peers.models import Peer
from node.peers.services.peers import record_peer_shutdown
from node.peers.services.sending import PeerRequest, ask_many
from node.wake import enqueue_on_commit

GOODBYE: Final = "/public/goodbye"
# Somebody waits at a terminal, and some of the sites may be off themselves.
RESPONSE_TIMEOUT_S: Final = 2.0


def announce_shutdown(viewer: Identity, now: datetime) -> GoodbyeResponse:
    """Tell the other sites, and return the running work that the viewer may see."""
    response = GoodbyeResponse(here=[], elsewhere=[], informed=[])
    if get_own_leader_term():
        return response  # another host takes the lead, so the site stays
    live = allocations_visible_to(viewer).filter(
        deployment__status__in=states.UNFINISHED, desired=states.Desired.RUN
    )
    rows = (
        live.exclude(status__in=states.ALLOCATION_TERMINAL).select_related("deployment", "node").defer("spec")
    )
    # A leased instance comes last, and so stands for its deployment on that machine.
    instances: dict[tuple[str, UUID], Allocation] = {
        (row.deployment_id, row.node_id): row for row in rows.order_by("leased", "created_at")
    }
    for row in instances.values():
        work = RunningWork(id=row.deployment_id, name=row.deployment.name, machine=row.node.name)
        if row.node.site:
            work.limit_s, work.leased = _find_limit_s(row, now), row.leased
        (response.elsewhere if row.node.site else response.here).append(work)
    response.informed = _send_goodbyes()
    return response


def _find_limit_s(instance: Allocation, now: datetime) -> float:
    part = Part.objects.get(deployment=instance.deployment_id, site=instance.node.site)
    if instance.leased:
        return load_part_lease(part).seconds
    if (budget_s := compute_budget_share_s(part, now)) is not None:
        return max(budget_s, NUMBERS.job_away_s)
    return resolve_offline_limit_s(part.offline_limit_s)


def _send_goodbyes() -> list[str]:
    work = Deployment.objects.filter(EXPECTED_TO_RUN).order_by()
    providers = Part.objects.filter(deployment__in=work).values("site")
    peers = Peer.objects.filter(Q(did__in=work.values("site")) | Q(did__in=providers), blocked_at=None)
    # The message must not expire with the short wait, because clocks differ.
    ahead_ns = int(NUMBERS.part_ask_timeout_s * 1e9)
    requests = [PeerRequest(peer, GOODBYE, {}, ahead_ns) for peer in peers]
    outcomes = ask_many(requests, timeout_s=RESPONSE_TIMEOUT_S)
    return sorted(str(request.to) for request, outcome in outcomes if not isinstance(outcome, Refusal))


def record_goodbye(did: str, now: datetime) -> None:
    """Show a site as offline until it is heard of again."""
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        return
    record_peer_shutdown(peer, now)
    parts = Part.objects.filter(site=did, state=states.PartState.ALLOCATED, left_at=None)
    for key in list(parts.values_list("deployment", flat=True)):
        with transaction.atomic():
            for deployment in Deployment.objects.select_for_update(no_key=True).filter(pk=key):
                parts.filter(deployment=deployment).update(left_at=now)
                event = LendingSiteShutDown(str(peer), list_site_machines(deployment, did))
                record_timeline_event(deployment, EventKind.RECOVERY, event, site=did)
                enqueue_on_commit(ADVANCE_TASK, key, queue="orchestrator")


def end_work_with_site(*, site_did: str, **_: object) -> None:
    """Stop a site's work here, and let the engine look at ours there. This receives `agreement_ended_there`."""
    for job in Job.objects.filter(site=site_did, deployment__status__in=states.UNFINISHED):
        stop_job_of_ended_site(job)
    parts = Part.objects.filter(site=site_did, state=states.PartState.ALLOCATED)
    for key in parts.values_list("deployment", flat=True):
        enqueue_on_commit(ADVANCE_TASK, key, queue="orchestrator")
