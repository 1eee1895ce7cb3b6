"""The behaviors that move a deployment, and tell how far its move is."""

from dataclasses import replace
from typing import Any

from pydantic import Field

from capabilities.config.numbers import NUMBERS
from deployments.messages import AGREED_HELP, REASON_CODE_HELP, REASON_FIELDS_HELP, DeploymentRequest
from deployments.moves.services import MovePlan, move_deployment, plan_move
from deployments.rules.consent import Machines
from deployments.rules.sharing import Level
from deployments.selectors import deployment_get
from deployments.submission import gate
from deployments.updates.discarded_files import (
    describe_discarded_files,
    list_own_files,
    list_unchanged_services,
)
from deployments.updates.messages import DISCARDS_HELP
from deployments.volumes.homes import format_volume_label
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message


class MoveRequest(Message):
    """A deployment, by id or name, and where it shall go."""

    id: str = Field(alias="ID")
    to: str = Field("", alias="To", max_length=200, description="A node or a site; empty: any other machine.")
    nodes: list[str] = Field(
        default_factory=list, alias="Nodes", max_length=1000, description="Its nodes that move; default: all."
    )
    from_copy: bool = Field(
        False,
        alias="FromCopy",
        description="Do not wait for a job's offline machine: continue from the last copy of its results. "
        "The job may run twice until that machine is reached.",
    )
    dry_run: bool = Field(False, alias="DryRun", description="Only say what would move.")
    deadline_s: float | None = Field(
        None,
        alias="DeadlineSeconds",
        gt=0,
        description="Roll back after this many seconds without progress.",
    )
    agreed: bool = Field(False, alias="Agreed", description=AGREED_HELP)


class MovedVolume(Message):
    """A volume that comes along."""

    name: str = Field(alias="Name")
    size_bytes: int = Field(alias="Bytes")


class MovedNode(Message):
    """An ensemble node, and the machine that it leaves."""

    name: str = Field(alias="Name")
    origin: str = Field(alias="From")
    volumes: list[MovedVolume] = Field(alias="Volumes")


class MoveResponse(Message):
    """The ensemble nodes that move; none if all are there already."""

    ok: bool = Field(True, alias="OK")
    id: str = Field(alias="ID")
    name: str = Field(alias="Name")
    to: str = Field(alias="To")
    nodes: list[MovedNode] = Field(alias="Nodes")
    notes: list[str] = Field(alias="Notes", description="The things that do not come along.")
    discards_unchanged: list[str] | None = Field(None, alias="DiscardsUnchanged", description=DISCARDS_HELP)


class MoveState(Message):
    """The last move of a deployment, with the sums of its volumes."""

    state: str = Field(alias="State", description="That of an update; empty if it was never moved.")
    reason: str = Field(alias="Reason", description="Why it waits, or has gone back.")
    reason_code: str | None = Field(None, alias="ReasonCode", description=REASON_CODE_HELP)
    reason_fields: dict[str, Any] | None = Field(None, alias="ReasonFields", description=REASON_FIELDS_HELP)
    failed: str = Field(alias="Failed", description="The instance that did not get ready.")
    total_bytes: int = Field(alias="TotalBytes")
    sent_bytes: int = Field(alias="SentBytes")
    final_bytes: int = Field(
        alias="FinalBytes", description="The bytes that have travelled while nothing ran."
    )


@behavior(
    "/dms/node/deployment/move",
    request=MoveRequest,
    response=MoveResponse,
    changes=True,
    max_ahead_s=NUMBERS.deployment_deadline_max_s,
    audit="move {ID:deployment}[ to {To}]",
)
def deployment_move(call: Call, request: MoveRequest) -> MoveResponse:
    """Move a running deployment with its volumes to another node or site."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    move_plan = plan_move(deployment, request.to, request.nodes, from_copy=request.from_copy)
    discarded = list_own_files(deployment, move_plan.origins)
    if move_plan.origins and not request.dry_run:
        work = gate.AdmissionRequest.from_deployment(deployment, move_plan.ensemble)
        # A page asks about a stranger's site also for a deployment that may use any.
        machines = (
            Machines.from_request(None, call.source) if work.machines is Machines.ANY else work.machines
        )
        gate.require_move_consent(replace(work, machines=machines), move_plan.origins, move_plan.target)
        gate.require_price_approval(work, call.invoker, agreed=request.agreed)
        move_plan = move_deployment(
            deployment,
            call.invoker,
            request.to,
            request.nodes,
            now=call.now,
            deadline_s=request.deadline_s,
            from_copy=request.from_copy,
        )
    to = move_plan.target.name if move_plan.target else ""
    return MoveResponse(
        id=deployment.pk,
        name=deployment.name,
        to=to,
        nodes=_serialize_moved_nodes(move_plan),
        notes=[*describe_discarded_files(discarded), *move_plan.notes],
        discards_unchanged=list_unchanged_services(discarded) or None,
    )


def _serialize_moved_nodes(move_plan: MovePlan) -> list[MovedNode]:
    return [
        MovedNode(
            name=name,
            origin=node.name,
            volumes=[
                MovedVolume(name=format_volume_label(volume), size_bytes=volume.used_bytes)
                for volume in move_plan.volumes[name]
            ],
        )
        for name, node in move_plan.origins.items()
    ]


@behavior("/dms/node/deployment/info/move", request=DeploymentRequest, response=MoveState, share=Level.SEE)
def deployment_move_state(call: Call, request: DeploymentRequest) -> MoveState:
    """Tell how far the last move of a deployment is."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    if (move := deployment.updates.exclude(origins={}).last()) is None:
        return MoveState(state="", reason="", failed="", total_bytes=0, sent_bytes=0, final_bytes=0)
    transfers = list(move.transfers.all())
    return MoveState(
        state=move.state,
        reason=move.reason,
        reason_code=move.reason_code,
        reason_fields=move.reason_fields,
        failed=move.failed.instance_id if move.failed else "",
        total_bytes=sum(transfer.total_bytes for transfer in transfers),
        sent_bytes=sum(transfer.sent_bytes for transfer in transfers),
        final_bytes=sum(transfer.final_bytes for transfer in transfers),
    )
