"""Redeployment of lost ensemble nodes with `failure_recovery: redeploy` on other nodes or sites.

A silent site may still run its share, but ends it when its lease is over. The share counts as lost only after that
time, so nothing runs twice. The same holds for a node of this site: see `loss`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Exists, OuterRef, Q, QuerySet
from django.utils import timezone

from capabilities.rules.numbers import NUMBERS
from capabilities.selectors import site_context
from deployments.bids.services.rounds import refusers
from deployments.ensemble.model import Ensemble
from deployments.models import Allocation, BidRequest, Deployment, Share
from deployments.nodes.services import loss
from deployments.placement.services import negotiation
from deployments.remote.services import shares
from deployments.remote.services.leases import LATE, SILENT, STARTING, redeploys
from deployments.remote.services.reports import BEGUN, ENDED_THERE, LEASE_OVER, report_take
from deployments.rules import states
from deployments.rules.reasons import sentence
from deployments.selectors import in_phase
from deployments.services.deadlines import restarts
from deployments.services.timeline import announce, record
from node.models import Peer
from node.pages.rules.formats import span
from node.peers.selectors.names import site_name
from node.peers.services.remote_nodes import peer_keys

State = Share.State
RUNS = (states.RUNNING, states.UPDATING)
Status = Allocation.Status
# Some ensemble nodes have no place yet, and no commit is under way: those that are placed may start.
PARTLY = negotiation.Outcome(kind="partly")


def shares_watch(now: datetime) -> list[str]:
    """Mark the shares of silent sites as lost; return the deployments that have to react."""
    waiting = list(Deployment.objects.filter(status=states.UPDATING, site="").values_list("pk", flat=True))
    if not Share.objects.filter(state__in=BEGUN).exists():
        return waiting
    known = Share.objects.filter(lost_at=None)
    runs = in_phase(*RUNS, of="deployment__")
    old = known.filter(runs, state=State.ALLOCATED, heard_at__lt=now - SILENT)
    # The last message to the site may have started its share. The lease from that moment must be over too.
    unbegun = in_phase(*STARTING, of="deployment__") & Q(state__in=BEGUN)
    unbegun |= Q(deployment__status=states.UPDATING, state=State.ALLOCATING)
    for share in (old | known.filter(unbegun, heard_at__lt=now - LATE)).select_related("deployment"):
        silent_s = (now - share.heard_at).total_seconds()
        share_lost(share, now, f"silent for {span(silent_s)}: {share.trouble or 'no reports'}")
    given_up = _give_up(now)
    lost = Share.objects.filter(state__in=BEGUN, deployment__status__in=(*STARTING, states.RUNNING))
    lost = lost.exclude(lost_at=None)
    return [*lost.values_list("deployment_id", flat=True).distinct(), *given_up, *waiting]


def share_lost(share: Share, now: datetime, why: str) -> None:
    """Mark a share as lost, and note that once on the timeline."""
    if not Share.objects.filter(pk=share.pk, lost_at=None).update(lost_at=now):
        return
    name = site_name(share.site)
    record(share.deployment, "recovery", f"{name}: {why}", site=share.site, nodes=sorted(share.nodes))
    announce(share.deployment)


def share_reported(share: Share, report: Mapping[str, Any], now: datetime) -> bool:
    """Store a report with `reports.report_take`; a job that the site ended on its own counts as lost."""
    taken = report_take(share, report, now)
    if report.get("Status") in states.TERMINAL and _rows(share).filter(reason__in=ENDED_THERE).exists():
        share_lost(share, now, f"has ended its part: {report.get('Reason') or report['Status']}")
    else:
        share_heard(share)
    return taken


def share_heard(share: Share) -> None:
    """Mark a share as no longer lost, because its site has reported again."""
    if Share.objects.filter(pk=share.pk, state__in=BEGUN).exclude(lost_at=None).update(lost_at=None):
        name = site_name(share.site)
        record(share.deployment, "recovery", f"{name} reports again", site=share.site)


def _give_up(now: datetime) -> list[str]:
    """Mark allocations as failed whose site has been silent for so long that it must have ended them.

    That takes hours, or less after a restart of this site, as the settings say. The same holds for sites without an
    agreement. Return the deployments.
    """
    node, heard_at = OuterRef("deployment__orchestrator"), OuterRef("heard_at")
    gone = Q(lost_at__lt=now - timedelta(seconds=NUMBERS.job_orphaned_s))
    gone |= Q(Exists(restarts(node, heard_at, NUMBERS.restore_running_s, now)), lost_at__isnull=False)
    rows = Share.objects.filter(in_phase(states.RUNNING, of="deployment__"), state=State.ALLOCATED)
    found = list(rows.filter(gone).select_related("deployment"))
    given_up = {share.pk for share in found}
    found += [share for share in _parted(rows) if share.pk not in given_up]
    for share in found:
        text = f"{site_name(share.site)} has been silent since {share.heard_at:%Y-%m-%d %H:%M} UTC"
        if share.pk not in given_up:
            text = share.problem.get("parted") or f"this site has ended its agreement with {share.site}"
        _rows(share).exclude(status__in=states.ALLOCATION_TERMINAL).update(
            status=Status.FAILED, reason="node_lost", detail=text, ended_at=now
        )
        record(share.deployment, "recovery", text, site=share.site)
        _end_there(share, now)
    return [share.deployment_id for share in found]


def share_abandoned(share: Share, why: str) -> None:
    """Note that a site has ended its agreement with this one: it stops its share and sends no more reports."""
    Share.objects.filter(pk=share.pk).update(
        problem={"detail": why[:1000], "lost": True, "parted": why[:1000]}
    )


def _parted(rows: QuerySet[Share]) -> list[Share]:
    """Return the lost shares of sites whose agreement with this site has ended: there is no point in waiting for them.

    Shares with an ensemble node to redeploy are left out: the redeployment deals with the whole share.
    """
    parted = Q(site__in=site_context().ended) | Q(problem__has_key="parted")
    lost = rows.filter(parted, lost_at__isnull=False).select_related("deployment")
    return [share for share in lost if not redeploys(share)]


def _end_there(share: Share, now: datetime) -> None:
    """Ask a lost site to stop its share, as soon as it can be reached."""
    Share.objects.filter(pk=share.pk).update(
        state=State.REVERTING, stop_asked_at=now, next_at=now, tries=max(1, share.tries)
    )
    shares.share_wake(share)


def _rows(share: Share) -> QuerySet[Allocation]:
    of_share = Q()
    for name, key in share.nodes.items():
        of_share |= Q(ensemble_node=name, node_id=key)
    return Allocation.objects.filter(of_share, deployment_id=share.deployment_id)


def lost_nodes(deployment: Deployment) -> list[str]:
    """Return the ensemble nodes to redeploy because their site or node is lost."""
    if deployment.site:
        return []
    lost = Share.objects.filter(deployment=deployment, state__in=BEGUN).exclude(lost_at=None)
    here = loss.lost_nodes(deployment, timezone.now())
    if not lost and not here:
        return []
    nodes = Ensemble.from_document(deployment.ensemble).nodes
    # A share ends as a whole, so all its ensemble nodes are redeployed if one of them asks for it.
    moving = {name for name, node in nodes.items() if node.failure_recovery == loss.REDEPLOY}
    moved = [
        share
        for share in lost
        if moving & set(share.nodes) or _unbegun(deployment, share) or _lapsed(deployment, share)
    ]
    asked = {name for share in moved for name in share.nodes}
    asked |= {name for name in here if loss.is_redeployed(nodes[name])}
    # An ensemble node whose allocations have all ended normally is not lost.
    left = deployment.allocations.exclude(status__in=(Status.COMPLETED, Status.TERMINATED))
    return sorted(asked & set(left.values_list("ensemble_node", flat=True)))


def _unbegun(deployment: Deployment, share: Share) -> bool:
    """Return whether a redeployed share was lost, or ended by its site, before the redeployment was complete.

    Such a share had a lease, so it can move again even without `failure_recovery: redeploy`, but only a limited
    number of times if sites keep ending it.
    """
    # The time at which the redeployment began; earlier losses do not count.
    begun = deployment.updated_at
    if deployment.status != states.UPDATING or share.epoch != deployment.attempt or share.created_at <= begun:
        return False
    if share.state == State.ALLOCATING:
        return True
    lost = Share.objects.filter(deployment=deployment, created_at__gt=begun).exclude(lost_at=None)
    return not _often(lost) and _rows(share).filter(reason__in=ENDED_THERE).exists()


def _lapsed(deployment: Deployment, share: Share) -> bool:
    """Return whether a site ended its share because this site could not lift its lease in time.

    The share can then move to another site, but only a limited number of times.
    """
    lost = Share.objects.filter(deployment=deployment).exclude(lost_at=None)
    return _rows(share).filter(reason=LEASE_OVER).exists() and not _often(lost)


def _often(lost: QuerySet[Share]) -> bool:
    """Return whether so many rounds were lost that another one would not help."""
    return lost.values("epoch").distinct().count() >= NUMBERS.rounds_ended_there_max


def lost_at_start(deployment: Deployment) -> list[Share]:
    """Return the shares that were lost before the whole deployment ran, so that all of it has to be placed again.

    Return none if that would not help, because an allocation failed on its own or sites ended their shares too often.
    """
    if deployment.site or deployment.phase not in STARTING:
        return []
    ever = Share.objects.filter(deployment=deployment).exclude(lost_at=None)
    # A site that has completed its share may go away.
    lost = [
        share
        for share in ever.filter(epoch=deployment.attempt).order_by("pk")
        if share.state != State.ALLOCATED or not _completed(share)
    ]
    if any(share.state in BEGUN for share in lost):
        causes = set(deployment.allocations.filter(status=Status.FAILED).values_list("reason", flat=True))
        if causes - set(ENDED_THERE) or (causes and _often(ever)):
            return []
    return lost


def unheard(deployment: Deployment, now: datetime) -> bool:
    """Return whether a site with a running share has not reported lately: its lease may be over."""
    before = now - timedelta(seconds=NUMBERS.job_lease_s / 2)
    rows = Share.objects.filter(deployment=deployment, state__in=BEGUN, heard_at__lt=before)
    return any(not _completed(share) for share in rows)


def _completed(share: Share) -> bool:
    """Return whether all allocations of the share have completed, so that nothing more is expected of its site."""
    return not _rows(share).exclude(status=Status.COMPLETED).exists()


def delete_lost(deployment: Deployment, names: Sequence[str]) -> list[str]:
    """Delete the allocations of lost ensemble nodes, and return the names of those nodes.

    Their sites are asked to stop as soon as they can be reached. A node of this site that has just come back keeps its
    allocations.
    """
    now = timezone.now()
    names = loss.still_lost(deployment, names, now)
    for share in Share.objects.filter(deployment=deployment, state__in=BEGUN).exclude(lost_at=None):
        if set(share.nodes) & set(names):
            _end_there(share, now)
    negotiation.allocations_delete(deployment, names)
    return names


def missing_nodes(deployment: Deployment, ensemble: Ensemble) -> list[str]:
    """Return the ensemble nodes that have no allocations."""
    placed = set(deployment.allocations.values_list("ensemble_node", flat=True))
    return [name for name in ensemble.nodes if name not in placed]


def redeploy_step(
    deployment: Deployment, ensemble: Ensemble, usage: Mapping[str, Any] | None, now: datetime
) -> negotiation.Outcome:
    """Take the next step to place the missing ensemble nodes.

    The outcome is DONE when all are committed, and PARTLY while there are no bids for some. A round that fails is
    repeated.
    """
    listed = shares.of_round(deployment)
    waits = any(share.state not in (State.ALLOCATED, State.ENDED, State.REVERTING) for share in listed)
    missing = missing_nodes(deployment, ensemble)
    if missing and not waits:
        request = negotiation.open_round(deployment)
        if request is None and not _pause_over(deployment, now):
            return PARTLY
        # Ensemble nodes that are pinned to a site that is away must not delay the others.
        away = {key for peer in Peer.objects.filter(did__in=refusers(deployment)) for key in peer_keys(peer)}
        missing = [name for name in missing if ensemble.nodes[name].peer not in away] or missing
        outcome = negotiation.find_placement(deployment, ensemble, usage, now, request=request, names=missing)
        if outcome.kind != negotiation.DONE:
            if outcome.kind == negotiation.REFUSED:
                why = sentence(outcome.reasons[0]) if outcome.reasons else "no node bid"
                _say(deployment, f"{', '.join(missing)} cannot be placed now: {why}")
            return PARTLY
        record(deployment, "bid", f"{', '.join(outcome.names)} bids for {', '.join(missing)}")
    elif not listed and not missing:
        return negotiation.Outcome(kind=negotiation.DONE)
    outcome = negotiation.commit_winners(deployment, ensemble, usage)
    if outcome.kind == negotiation.REFUSED:
        _say(deployment, f"commit refused: {outcome.detail}")
        return negotiation.WAIT
    return outcome


def _pause_over(deployment: Deployment, now: datetime) -> bool:
    """Return whether the next round may begin: the first one at once after the loss, each further one after a pause.

    The pause grows with the time that it has waited, because a machine may be away for hours.
    """
    last = BidRequest.objects.filter(deployment=deployment, round=deployment.attempt).first()
    # `updated_at` is the time at which the redeployment began: an earlier round was before the loss.
    if last is None or last.created_at <= deployment.updated_at:
        return True
    tenth = min((now - deployment.updated_at).total_seconds() / 10, NUMBERS.queue_ask_again_max_s)
    return now >= last.created_at + timedelta(seconds=max(NUMBERS.replace_pause_s, tenth))


def _say(deployment: Deployment, text: str) -> None:
    """Set the deployment's reason, and note it on the timeline if it is new."""
    if deployment.reason == text:
        return
    Deployment.objects.filter(pk=deployment.pk).update(reason=text)
    deployment.reason = text
    record(deployment, "recovery", text)
    announce(deployment)
