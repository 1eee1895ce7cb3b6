"""The engine's loop: observe, reconcile, apply, until the deployment has to wait.

Any number of processes may call it at any time. It locks the deployment's row, reads and writes only rows in one
transaction, and wakes workers after the commit. A repeated call is harmless, so a lost message only delays the
deployment until the next sweep.
"""

from __future__ import annotations

from dataclasses import replace

from django.db import transaction
from django.utils import timezone

from deployments.engine.apply import apply
from deployments.engine.bidding import Bidder
from deployments.engine.facts import Bidding, Waiting
from deployments.engine.observe import observe
from deployments.engine.plan import OnAllocations
from deployments.engine.reconcile import reconcile
from deployments.models import Deployment
from deployments.rules import states
from deployments.services.stop import ADVANCE
from node.logger.rules.context import about
from node.wake import wake

STEPS_MAX = 32


@about("deployment")
def deployment_advance(deployment_id: str, *, has_room: bool = False) -> str:
    """Take all steps that are possible now; return the new status, empty if the deployment does not exist.

    `has_room`: a node of this site has room for it now, so it asks for bids without waiting for its next round.
    """
    with transaction.atomic():
        deployment = locked(deployment_id)
        if deployment is None:
            return ""
        _steps(deployment, Bidder(deployment, has_room=has_room), None)
    return deployment.status


def locked(deployment_id: str) -> Deployment | None:
    """Return a deployment, locked until the transaction ends. Everybody locks it before its other rows."""
    rows = Deployment.objects.select_for_update(no_key=True).defer("demand", "metadata")
    return rows.filter(pk=deployment_id).first()


def advance_without_bids(deployment: Deployment) -> None:
    """Take the steps that follow from a wish, in the transaction that has written it. A worker asks for bids.

    Raise Refusal if a node has no room for what is to start again.
    """
    _steps(deployment, Bidder(deployment), Waiting())
    if deployment.status in states.PLACING and not deployment.site:
        wake(ADVANCE, deployment.pk, queue="orchestrator")


def _steps(deployment: Deployment, bidder: Bidder, bidding: Bidding) -> None:
    if deployment.unreconciled:
        deployment.unreconciled = False
        Deployment.objects.filter(pk=deployment.pk).update(unreconciled=False)
    for _ in range(STEPS_MAX):
        now = timezone.now()
        plan = reconcile(observe(deployment, now, bidding), now)
        if plan.empty:
            return
        bidding = apply(deployment, plan, bidder, now) or (bidding if bidding == Waiting() else None)
        learned = any(isinstance(action, OnAllocations) for action in plan.actions) and bidding != Waiting()
        # Unless bids have brought news, the plan knows the next facts, and the rows need not be read again.
        if not learned and reconcile(replace(plan.expected, bidding=bidding), now).empty:
            return
