"""The behavior that plans a deployment without submitting it."""

from pydantic import Field

from capabilities.people.services import get_visible_team
from deployments.formats.answers import Doubt, NamedVolume, Reason
from deployments.messages import CONSENT_HELP, NewDeploymentRequest, PlannedAction
from deployments.plans.plan import plan_placement
from deployments.plans.plan_documents import PlannedNeed, PlannedPlace, PlanTotals
from deployments.plans.preview import preview_launch
from deployments.rules.consent import Stranger
from deployments.secrets.services import require_secrets
from deployments.updates.replacement import resolve_new_deployment
from deployments.volumes.checks import require_external_volumes
from deployments.volumes.descriptions import describe_volumes
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.shapes import Shaped
from node.machines.services.hardware import usage_of
from node.profile.rules.money import TotalDocument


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
        description="needed, and the ledger: onboarded, allocated, committed, volumes, images, kept_containers, "
        "guest_results, free, "
        "used_by_others."
    )
    price: Shaped[TotalDocument] = Field(
        default_factory=TotalDocument,
        description="The sum for an hour: amounts by currency, unpriced (how many parts have no price), words.",
    )
    warnings: list[Shaped[Doubt]] = Field(
        default_factory=list,
        description="Validation warnings, such as fields without effect: path, line, column, message, hint.",
    )
    volumes: list[Shaped[NamedVolume]] = Field(
        default_factory=list,
        description="Volumes that it mounts by name: name, exists, similar (an existing name close to a new one), "
        "note (a sentence, if there is more to say).",
    )
    consent: list[Shaped[Stranger]] | None = Field(None, description=CONSENT_HELP)


@behavior("/dms/node/deployment/plan", request=NewDeploymentRequest, response=PlanResponse)
def deployment_plan(call: Call, request: NewDeploymentRequest) -> PlanResponse:
    """Plan a deployment without submitting it: return the engine's actions, and its place or why it has none."""
    usage = usage_of(call.node)
    requested = resolve_new_deployment(call.invoker, request, call.source)
    submitted_file = requested.submitted
    require_secrets(call.invoker, submitted_file.parsed.require_ensemble())
    require_external_volumes(call.invoker, submitted_file.parsed.require_ensemble())
    placement_plan = plan_placement(
        owner=call.invoker,
        node=call.node,
        ensemble=submitted_file,
        usage=usage,
        name=request.name,
        replace_same=request.replace,
        queue_wanted=request.queue,
        machines=requested.machines,
        team=get_visible_team(call.invoker, request.team) if request.team else None,
    )
    ensemble, deployment_name = placement_plan.trial.ensemble, placement_plan.trial.deployment.name
    return PlanResponse(
        placeable=placement_plan.placeable,
        would_queue=placement_plan.would_queue,
        ahead=placement_plan.ahead,
        actions=preview_launch(placement_plan.trial, call.now),
        placements=placement_plan.placements,
        reasons=placement_plan.reasons,
        allocations=placement_plan.allocations,
        totals=placement_plan.totals,
        price=placement_plan.price.document(),
        warnings=[
            problem.document()
            for problem in (
                *submitted_file.parsed.all_warnings,
                *placement_plan.warnings,
                *requested.warnings,
            )
        ],
        volumes=[volume.document() for volume in describe_volumes(call.invoker, ensemble, deployment_name)],
        consent=[dict(stranger) for stranger in placement_plan.consent] or None,
    )
