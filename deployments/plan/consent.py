"""The question before a deployment runs on the machine of an owner whom its person has not accepted."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from capabilities.models import Identity, Team
from deployments.bids.rules.request import Requested
from deployments.consent.rules import AllowedSites, Machines, Offered, consent_refusal
from deployments.consent.selectors import accepted_by
from deployments.ensemble.model import Ensemble
from deployments.messages import NewDeploymentRequest
from deployments.models import Deployment
from deployments.placement.services.choice import offer_of
from deployments.plan.services import plan, previews, winners_of, within
from deployments.submit import Given
from node.machine.services.hardware import usage_of
from node.machine.services.ledger import NOBODY_AHEAD
from node.models import Node, Peer


def offers_for(
    deployment: Deployment, ensemble: Ensemble, names: Sequence[str], allowed: AllowedSites
) -> list[Offered]:
    """Return the bids that these ensemble nodes would take if they moved; none if the allowed sites suffice."""
    priced, _ = previews(Requested.of(ensemble, names), None, owner=deployment.owner, ahead=NOBODY_AHEAD)
    if winners_of(ensemble, names, within(allowed, priced)[0], {})[1] is None:
        return []
    return [offer_of(one) for one in winners_of(ensemble, names, priced, {})[0].values()]


def demand_consent(
    owner: Identity,
    node: Node,
    given: Given,
    asked: NewDeploymentRequest,
    *,
    machines: Machines,
    team: Team | None,
) -> None:
    """Raise Refusal if only sites that the owner has not accepted have a place.

    The engine would not use such a site either, but the deployment would fail before anybody was asked.
    """
    if machines is not Machines.ACCEPTED or not Peer.objects.exclude(did__in=accepted_by(owner)).exists():
        return
    planned = partial(
        plan,
        owner=owner,
        node=node,
        ensemble=given,
        usage=usage_of(node),
        name=asked.name,
        replace_same=asked.replace,
        queue_wanted=asked.queue,
        machines=machines,
        team=team,
    )
    if not planned(own_site=True).placeable and (made := planned()).placeable and made.consent:
        raise consent_refusal(str(owner), made.consent)
