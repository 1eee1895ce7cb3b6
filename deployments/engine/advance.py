"""The engine's loop: observe, reconcile, apply, until the deployment has to wait.

Any number of processes may call it at any time. It locks the deployment's row, reads and writes only rows, and wakes
workers after the commit. A repeated call is harmless, so a lost message only delays the deployment until the next
sweep.
"""

from __future__ import annotations

from dataclasses import replace

from django.db import transaction
from django.utils import timezone

from capabilities.paging import under
from deployments.engine.apply import apply
from deployments.engine.bidding import Bidder
from deployments.engine.facts import Bidding, Facts, Waiting, Won
from deployments.engine.network import network_follow
from deployments.engine.observe import observe
from deployments.engine.plan import BeginMove, CopyVolumes, GoBack, OnAllocations, Plan
from deployments.engine.reconcile import STEPS_MAX, reconcile
from deployments.engine.rules.phases import Phase
from deployments.engine.rules.standby import lacking
from deployments.models import Deployment
from deployments.placement.services.commit import lock_for_commits
from deployments.rules import states
from deployments.services.stop import ADVANCE
from deployments.subnet.orchestrator import Followed
from node.logger.rules.context import about
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.outside import OUTSIDE
from node.wake import wake


@about("deployment")
def deployment_advance(deployment_id: str, *, has_room: bool = False) -> str:
    """Take all steps that are possible now; return the new status, empty if the deployment does not exist.

    `has_room`: a node of this site has room for it now, so it asks for bids without waiting for its next round.
    """
    placing = Deployment.objects.filter(pk=deployment_id, status__in=states.PLACING, site="", update=None)
    if not placing.exists():
        with transaction.atomic():
            if (deployment := locked(deployment_id)) is None:
                return ""
            facts = _steps(deployment, Bidder(deployment), Waiting())
        if not _needs_bids(facts):
            return deployment.status
    # Measuring the machine may take a second, and with SQLite a transaction makes all writers wait.
    usage = OUTSIDE.probe.usage() if OUTSIDE.probe is not None else None
    with transaction.atomic():
        if (deployment := locked(deployment_id, to_place=True)) is None:
            return ""
        _steps(deployment, Bidder(deployment, usage, has_room=has_room), None)
    return deployment.status


def locked(deployment_id: str, *, to_place: bool = False) -> Deployment | None:
    """Return a deployment, locked until the transaction ends. Everybody locks it before its other rows."""
    row = Deployment.objects.select_for_update(of=("self",), no_key=True).filter(pk=deployment_id)
    if not to_place:
        return row.defer("demand", "metadata").first()
    joined = row.select_related("owner", "orchestrator__identity")
    return joined.defer("metadata", *under("orchestrator", NODE_DOCUMENTS)).first()


def advance_without_bids(deployment: Deployment) -> None:
    """Take the steps that follow from a wish, in the transaction that has written it. A worker asks for bids.

    Raise Refusal if a node has no room for what is to start again.
    """
    if _needs_bids(_steps(deployment, Bidder(deployment), Waiting())):
        wake(ADVANCE, deployment.pk, queue="orchestrator")


def _needs_bids(facts: Facts) -> bool:
    placing = facts.status in states.PLACING and facts.job is None
    return (placing and (facts.update is None or bool(facts.missing))) or bool(lacking(facts))


def _may_commit_late(plan: Plan, bidding: Bidding) -> bool:
    """Say whether the steps that begin with a plan may commit after they have released or committed other lines."""
    here = [one for one in plan.facts.instances if not one.site]
    bids = plan.expected.missing or any(isinstance(action, OnAllocations) for action in plan.actions)
    return bool(here and bids and bidding != Waiting()) or any(one.phase is Phase.RESUMING for one in here)


def _steps(deployment: Deployment, bidder: Bidder, bidding: Bidding) -> Facts:
    """Take steps until the deployment has to wait; return its facts then."""
    facts, network = None, Followed()
    for step in range(STEPS_MAX):
        now = timezone.now()
        if facts is None:
            facts = observe(deployment, now, bidding)
            network = network_follow(deployment, facts, now)
        plan = reconcile(replace(facts, unlinked=network.awaited) if network.awaited else facts, now)
        if plan.empty:
            break
        if not step and _may_commit_late(plan, bidding):
            lock_for_commits(deployment)
        bidding = apply(deployment, plan, bidder, now) or (bidding if bidding == Waiting() else None)
        # Bids change no instance and no part, so the commit of the winners needs no new look at them.
        only_won = isinstance(bidding, Won) and len(plan.actions) == 1
        facts = replace(plan.expected, bidding=bidding, round=deployment.attempt) if only_won else None
        learned = any(isinstance(action, OnAllocations) for action in plan.actions) and bidding != Waiting()
        learned = learned or any(
            isinstance(action, GoBack | BeginMove | CopyVolumes) for action in plan.actions
        )
        # Unless bids, another version or a move have brought news, the plan knows the next facts without another query.
        if not learned and reconcile(replace(plan.expected, bidding=bidding), now).empty:
            break
    if not plan.empty and deployment.has_subnet:
        network = network_follow(deployment, plan.expected, now)
    # The sweeps leave a Running deployment alone unless it has this mark.
    if deployment.unreconciled != (seeking := bool(lacking(plan.expected)) or network.timed):
        deployment.unreconciled = seeking
        Deployment.objects.filter(pk=deployment.pk).update(unreconciled=seeking)
    return plan.expected
