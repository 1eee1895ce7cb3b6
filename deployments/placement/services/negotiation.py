"""The two steps of placing a deployment: a bidding round, then the commits of the winners.

New deployments and those that redeploy lost ensemble nodes both use them. `advance` decides what follows.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from django.db import transaction

from capabilities.rules.refusal import Refusal
from deployments.bids.services.predecessors import replaced_by
from deployments.bids.services.rounds import (
    COLLECT,
    reasons_of,
    round_end,
    round_left_alone,
    round_old,
    round_open,
)
from deployments.ensemble.model import Ensemble
from deployments.models import Bid, BidRequest, Deployment, DeploymentEvent, Share
from deployments.placement.services.choice import round_decide, won
from deployments.placement.services.commit import commit_placement
from deployments.quota.services import demand_in, enforce
from deployments.remote.services import shares
from deployments.rules.reasons import Line, line
from deployments.volume.places import note_left_behind, request_of
from node.machine.services.ledger import NOBODY_AHEAD, Ahead, release
from node.peers.selectors.names import site_name
from node.wake import NETWORK, wake

WAITS, DONE, REFUSED = "waits", "done", "refused"


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The result of a step.

    `names`: the nodes that won; `missing`: ensemble nodes without a bid that can be used; `without`: the sites to leave
    out of the next round; `last`: another round would not help; `winners`: the winning bid for each ensemble node.
    """

    kind: str
    names: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    detail: str = ""
    reasons: list[Line] = field(default_factory=list)
    without: str = ""
    last: bool = False
    winners: Mapping[str, Bid] = field(default_factory=dict)


WAIT = Outcome(kind=WAITS)


def open_round(deployment: Deployment) -> BidRequest | None:
    """Return the deployment's current round, None if it is already decided."""
    if not deployment.attempt:
        return None
    return BidRequest.objects.filter(deployment=deployment, round=deployment.attempt, decided=False).first()


def find_placement(
    deployment: Deployment,
    ensemble: Ensemble,
    usage: Mapping[str, Any] | None,
    now: datetime,
    *,
    request: BidRequest | None,
    names: Sequence[str] | None = None,
    ahead: Ahead = NOBODY_AHEAD,
) -> Outcome:
    """Ask for bids for all ensemble nodes, or for those in `names`, and choose among them.

    `request` is the deployment's `open_round`; the outcome is WAIT while it is open. If no worker collects the bids of
    other sites for a long time, this site's own bids decide, but only if they suffice.
    """
    answers: list[Bid] = []
    if request is None:
        if shares.may_run(deployment, now):
            return WAIT
        if deployment.queued_at is not None:
            # Keep only the newest round of a queued deployment: there may be hundreds.
            BidRequest.objects.filter(deployment=deployment, decided=True).delete()
        deployment.attempt += 1
        Deployment.objects.filter(pk=deployment.pk).update(attempt=deployment.attempt)
        asked = request_of(deployment, ensemble, names)
        request, answers = round_open(deployment, asked, usage, now, ahead)
        if request.closed_at is None:
            wake(COLLECT, request.pk, queue=NETWORK)
    if request.closed_at is None and not round_left_alone(request, now):
        return WAIT
    decided = round_decide(request, ensemble, now, answers)
    if request.closed_at is None and not decided.placement.complete:
        if round_old(request, now):
            round_end(request, now)
        return WAIT
    if not request.decided:
        round_end(request, now)
    if decided.placement.complete:
        names = tuple(sorted({node.name for node in decided.providers.values()}))
        return Outcome(kind=DONE, names=names, winners=decided.winners)
    return Outcome(
        kind=REFUSED, missing=decided.placement.missing, reasons=decided.reasons + reasons_of(request)
    )


def commit_winners(
    deployment: Deployment,
    ensemble: Ensemble,
    usage: Mapping[str, Any] | None,
    winners: Mapping[str, Bid] | None = None,
) -> Outcome:
    """Commit the winning bids on this and other sites, and start the allocation; one refusal undoes the whole round.

    `winners` are those bids if the caller has just chosen them.
    """
    listed = shares.of_round(deployment)
    winners = winners or won(deployment)
    if listed:
        return _agreed(deployment, ensemble, listed, winners)
    own = {name: bid.node for name, bid in winners.items() if not bid.node.site}
    try:
        with transaction.atomic():
            enforce(
                deployment.owner,
                demand_in(deployment),
                without=deployment.pk,
                succeeds=deployment.name,
                predecessors=replaced_by(deployment),
            )
            commit_placement(deployment, ensemble, own, usage)
    except Refusal as refusal:
        peer = deployment.orchestrator.name
        reasons = [line(one, peer=peer) for one in refusal.reasons]
        last = refusal.code == "quota_exceeded"
        return Outcome(kind=REFUSED, detail=refusal.detail, reasons=reasons, last=last)
    if len(own) == len(winners):
        # Allocations on one node find each other by name; those on several need each other's addresses.
        if (
            len(ensemble.nodes) > 1
            and deployment.allocations.order_by().values("node").distinct().count() > 1
        ):
            shares.tell_addresses(deployment, ensemble)
        note_left_behind(deployment, ensemble, own)
        return Outcome(kind=DONE)
    shares.shares_open(deployment, {name: bid for name, bid in winners.items() if name not in own})
    return WAIT


def _agreed(
    deployment: Deployment, ensemble: Ensemble, listed: list[Share], winners: Mapping[str, Bid]
) -> Outcome:
    found = {share.state for share in listed}
    if found & {Share.State.REFUSED, Share.State.REVERTING, Share.State.ENDED}:
        refused = [share for share in listed if share.problem]
        shares.shares_take_back(deployment, epoch=deployment.attempt)
        allocations_delete(deployment, list(winners))
        who = ", ".join(site_name(share.site) for share in refused)
        why = "; ".join(str(share.problem.get("detail", "")) for share in refused)
        return Outcome(
            kind=REFUSED, detail=f"{who}: {why}", reasons=shares.refusal_lines(refused), without=who
        )
    if found == {Share.State.COMMITTED}:
        note_left_behind(deployment, ensemble, {name: bid.node for name, bid in winners.items()})
        shares.shares_allocate(deployment, ensemble, listed)
        return WAIT
    return Outcome(kind=DONE) if found == {Share.State.ALLOCATED} else WAIT


def allocations_delete(deployment: Deployment, names: Sequence[str]) -> None:
    """Delete the allocations of ensemble nodes that are redeployed; their timeline lines stay."""
    rows = deployment.allocations.filter(ensemble_node__in=names)
    started = dict(rows.filter(attempt__gt=0).values_list("name", "attempt"))
    if started:
        # Lost attempts may still run and have logs under their numbers, so the new ones must continue the count.
        deployment.attempts_before = {**deployment.attempts_before, **started}
        Deployment.objects.filter(pk=deployment.pk).update(attempts_before=deployment.attempts_before)
    release(list(rows.filter(node__site="").values_list("pk", flat=True)))
    DeploymentEvent.objects.filter(allocation__in=rows).update(allocation=None)
    rows.delete()
