"""The behavior that plans a deployment without submitting it."""

from __future__ import annotations

from pydantic import Field

from capabilities.people.services import get_visible_team
from deployments.engine.preview import launch_of
from deployments.given import read_given
from deployments.messages import CONSENT_SAYS, NewDeploymentRequest, PlannedAction
from deployments.placement.consent.rules import Machines, Stranger
from deployments.placement.plan.answers import PlannedNeed, PlannedPlace, PlanTotals
from deployments.placement.plan.services import plan
from deployments.spec.formats.answers import Doubt, NamedVolume, Reason
from deployments.storage.secret.services import demand_secrets
from deployments.storage.volume.told import volumes_told
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.capability.rules.money import TotalDocument
from node.machine.services.hardware import usage_of


class PlanResponse(Message):
    """The placement that a deployment would get now. Amounts: `cpu_cores`, `ram_bytes`, `disk_bytes`, `gpus`."""

    placeable: bool
    would_queue: bool = Field(description="It does not fit now, but may fit later: `Queue` helps.")
    ahead: int = Field(description="Number of deployments that are ahead in the queue.")
    actions: list[PlannedAction] = Field(
        default_factory=list,
        description="The actions of the engine with these bids, in order, if every node does what it is asked.",
    )
    placements: list[Shaped[PlannedPlace]] = Field(
        description="subject (ensemble node), peer, site (DID; empty: this site), site_name, cost, terms (its parts), "
        "price (for an hour), why, allocations, resources, ports."
    )
    reasons: list[Shaped[Reason]] = Field(
        description="Every failed check: subject, peer, check, message, path, needed, available, hint."
    )
    allocations: list[Shaped[PlannedNeed]] = Field(description="The resources that each allocation needs.")
    totals: Shaped[PlanTotals] = Field(
        description="needed, and the ledger: onboarded, allocated, committed, volumes, images, kept_containers, free, "
        "used_by_others."
    )
    price: Shaped[TotalDocument] = Field(
        default_factory=TotalDocument,
        description="The sum for an hour: amounts by currency, unpriced (how many parts have no price), words.",
    )
    warnings: list[Shaped[Doubt]] = Field(
        default_factory=list,
        description="Members without effect and other doubtful parts: path, line, column, message, hint.",
    )
    volumes: list[Shaped[NamedVolume]] = Field(
        default_factory=list,
        description="Volumes that it mounts by name: name, exists, similar (an existing name close to a new one), "
        "note (a sentence, if there is more to say).",
    )
    consent: list[Shaped[Stranger]] | None = Field(None, description=CONSENT_SAYS)


@behavior("/dms/node/deployment/plan", request=NewDeploymentRequest, response=PlanResponse)
def deployment_plan(call: Call, request: NewDeploymentRequest) -> PlanResponse:
    """Plan a deployment without submitting it: return the engine's actions, and its place or why it has none."""
    usage = usage_of(call.node)
    given = read_given(request.ensemble, strict=request.strict)
    demand_secrets(call.invoker, given.parsed.required())
    made = plan(
        owner=call.invoker,
        node=call.node,
        ensemble=given,
        usage=usage,
        name=request.name,
        replace_same=request.replace,
        queue_wanted=request.queue,
        machines=Machines.meant(request.machines, call.source),
        team=get_visible_team(call.invoker, request.team) if request.team else None,
    )
    config, called = made.trial.ensemble, made.trial.deployment.name
    return PlanResponse(
        placeable=made.placeable,
        would_queue=made.would_queue,
        ahead=made.ahead,
        actions=launch_of(made.trial, call.now),
        placements=made.placements,
        reasons=made.reasons,
        allocations=made.allocations,
        totals=made.totals,
        price=made.price.document(),
        warnings=[problem.document() for problem in (*given.parsed.doubts, *made.warnings)],
        volumes=[volume.document() for volume in volumes_told(call.invoker, config, called)],
        consent=[dict(one) for one in made.consent] or None,
    )
