"""The behaviors that delete ended deployments."""

from django.db import transaction
from pydantic import AliasChoices, Field

from capabilities.people.naming import require_owner_in_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import parse_time_or_span
from capabilities.services import authorize
from deployments.arrays.task_deployments import build_array_task_filter, require_not_array_task
from deployments.models import PAUSED, Deployment
from deployments.one_offs.rules import RUN_OF
from deployments.removal.services import delete_ended_deployments
from deployments.results.retention import build_only_copy_filter, describe_unfetched_results
from deployments.rules import states
from deployments.rules.sharing import Level
from deployments.selectors import (
    deployment_get,
    visible_to,
)
from deployments.volumes.removal import (
    DELETE,
    LeftoverVolume,
    delete_leftover_volume,
    list_leftover_volumes,
)
from deployments.volumes.unnamed import list_own_unnamed_volumes
from node.actors.idempotency import record_affected_work, recovers
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.models import KeptContainer, Volume

SHOWN = 1_000


class DeleteRequest(Message):
    """A deployment, by id or name. The original calls the field `orchestrator_id`."""

    id: str = Field(alias="ID", validation_alias=AliasChoices("ID", "orchestrator_id"))
    found_by: str = Field(
        "",
        alias="FoundBy",
        max_length=300,
        description="The name by which the id was found. A bare name deletes only the caller's own.",
    )
    with_volumes: bool = Field(
        False,
        alias="WithVolumes",
        description="Also delete its volumes, unless they are external or others use them, and its ended one-offs.",
    )
    with_unnamed_volumes: bool = Field(
        False, alias="WithUnnamedVolumes", description="Also delete the unnamed volumes that it has created."
    )
    dry_run: bool = Field(False, alias="DryRun", description="Only say what would go, even while it runs.")


class VolumeLeft(Message):
    """A volume of the deployment."""

    name: str = Field(alias="Name")
    node: str = Field(alias="Node")
    used_bytes: int = Field(alias="UsedBytes")
    spared: str = Field(alias="Spared", description="Why it stays; empty if it is deleted.")


class DeleteResponse(Message):
    """`OK` means that nobody sees the deployment any more; its rows and files are removed in the background."""

    ok: bool = Field(alias="OK")
    id: str = Field(alias="ID")
    volumes: list[str] = Field(
        default_factory=list, alias="Volumes", description="With WithUnnamedVolumes: those that go with it."
    )
    its_volumes: list[VolumeLeft] | None = Field(
        None, alias="ItsVolumes", description="With WithVolumes: all its volumes, in place of Volumes."
    )
    one_offs: list[str] | None = Field(None, alias="OneOffs", description="The ids of those that go with it.")
    kept_containers: list[str] | None = Field(
        None, alias="KeptContainers", description="The allocations whose kept containers go with it."
    )
    remaining_volumes: list[str] | None = Field(
        None, alias="RemainingVolumes", description="Without WithVolumes: its volumes that stay."
    )
    unfetched_results: str | None = Field(
        None, alias="UnfetchedResults", description="With DryRun: its results that were never downloaded."
    )
    error: str = Field("", alias="Error")


class PruneRequest(Message):
    """The ended deployments to delete: those that ended before a time, or all of them."""

    before: str = Field(
        "",
        alias="Before",
        description="Only those that ended before this time: how long ago (7d, 36h), a day, or RFC 3339.",
    )
    all: bool = Field(False, alias="All", description="Delete all that have ended.")
    all_owners: bool = Field(
        False,
        alias="AllOwners",
        description="Also those of other people; only roots of the node may ask for this.",
    )
    with_unnamed_volumes: bool = Field(
        False,
        alias="WithUnnamedVolumes",
        description="Also delete the unnamed volumes that they have created.",
    )
    dry_run: bool = Field(False, alias="DryRun", description="List them without deleting any.")


class PruneResponse(Message):
    """The ids of at most 1000 deleted deployments, and the number of all; with DryRun, of those to be deleted."""

    ok: bool = Field(True, alias="OK")
    deployments: list[str] = Field(alias="Deployments")
    names: dict[str, str] = Field(default_factory=dict, alias="Names", description="Their names, by id.")
    total: int = Field(alias="Total")
    volumes: list[str] = Field(
        default_factory=list,
        alias="Volumes",
        description="With WithUnnamedVolumes: those that go with them, at most 1000.",
    )
    unfetched: dict[str, str] | None = Field(
        None,
        alias="Unfetched",
        description="The names, by id, of at most 1000 that stay because their results were never downloaded.",
    )
    error: str = Field("", alias="Error")


@behavior(
    "/dms/node/deployment/delete",
    request=DeleteRequest,
    response=DeleteResponse,
    changes=True,
    audit="delete {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_delete(call: Call, request: DeleteRequest) -> DeleteResponse:
    """Delete an ended deployment with its logs and timeline; a tombstone of each allocation stays."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    require_owner_in_name(call.invoker, request.found_by or request.id, deployment.owner, deployment.name)
    require_not_array_task(deployment, f"{DMS} deployments array delete deletes it with its array")
    one_offs, leftovers = [], []
    if request.with_volumes:
        _require_volume_permission(call)
        ended = visible_to(call.invoker).filter(owner=deployment.owner, status__in=states.TERMINAL)
        one_offs = list(ended.filter(**{f"metadata__{RUN_OF}": deployment.pk}).values_list("pk", flat=True))
        leftovers = list_leftover_volumes(deployment, [deployment.pk, *one_offs], call.invoker)
    unnamed, mounted = [], set()
    if not request.with_volumes:
        mounted = {
            leftover.volume.name
            for leftover in list_leftover_volumes(deployment, [deployment.pk], call.invoker)
        }
        if request.with_unnamed_volumes:
            unnamed = list_own_unnamed_volumes(Deployment.objects.filter(pk=deployment.pk))
    kept = KeptContainer.objects.filter(deployment_id=deployment.pk).values("allocation_id")
    containers = sorted(deployment.instances.filter(pk__in=kept).values_list("name", flat=True))
    unfetched = ""
    if request.dry_run:
        unfetched = describe_unfetched_results(Deployment.objects.filter(pk__in=[deployment.pk, *one_offs]))
    else:
        with transaction.atomic():
            record_affected_work(deployment.pk)
            _require_ended(deployment)
            leftovers = [delete_leftover_volume(leftover, call.invoker) for leftover in leftovers]
            delete_ended_deployments([deployment.pk, *one_offs], actor=call.invoker.did)
            unnamed = _delete_unused_volumes(unnamed, call)
    volumes = [volume.name for volume in unnamed]
    volume_entries = [
        VolumeLeft(
            name=leftover.volume.name,
            node=leftover.volume.node.name,
            used_bytes=leftover.volume.used_bytes,
            spared=leftover.spared,
        )
        for leftover in leftovers
    ]
    return DeleteResponse(
        ok=True,
        id=deployment.pk,
        volumes=volumes,
        its_volumes=volume_entries if request.with_volumes else None,
        one_offs=one_offs or None,
        kept_containers=containers or None,
        remaining_volumes=sorted(mounted.difference(volumes)) or None,
        unfetched_results=unfetched or None,
    )


def _delete_unused_volumes(volumes: list[Volume], call: Call) -> list[Volume]:
    """Delete the volumes that nothing mounts or waits for, and return them."""
    return [
        volume
        for volume in volumes
        if not delete_leftover_volume(LeftoverVolume(volume), call.invoker).spared
    ]


@recovers("/dms/node/deployment/delete")
def _recover_deployment_delete(request: DeleteRequest, work_id: str) -> DeleteResponse:
    return DeleteResponse(ok=True, id=work_id)


def _require_volume_permission(call: Call) -> None:
    if not (decision := authorize(call.invoker, DELETE)).allowed:
        detail = f"{call.invoker} may not invoke {DELETE}: {decision.why}"
        raise Refusal("not_authorized", detail, status=403, hint="leave its volumes", capability=DELETE)


def _require_ended(deployment: Deployment) -> None:
    """Lock a deployment, so that nobody starts it again. Raise Refusal unless it has ended."""
    rows = Deployment.objects.select_for_update(no_key=True).filter(pk=deployment.pk)
    status = rows.values_list("status", flat=True).first()
    if status is not None and status not in states.TERMINAL:
        raise Refusal(
            "deployment_not_ended",
            f"{deployment.name} is {status}: only a Completed or Failed deployment can be deleted",
            status=409,
            hint=f"{DMS} stop {deployment.pk[:8]} ends it",
        )


@behavior(
    "/dms/node/deployment/prune",
    request=PruneRequest,
    response=PruneResponse,
    changes=True,
    audit="delete ended deployments",
)
def deployment_prune(call: Call, request: PruneRequest) -> PruneResponse:
    """Delete the deployments that ended before a time, or all that have ended; a tombstone of each allocation stays.

    A deployment with results that were never downloaded stays.
    """
    if bool(request.before) == request.all:
        raise Refusal(
            "invalid_request",
            "Before and All exclude each other" if request.all else "give Before or All",
            hint="Before 7d deletes the deployments that ended more than seven days ago",
        )
    if request.all_owners and not call.is_root:
        raise Refusal(
            "not_authorized",
            "AllOwners: only a root of the node may delete deployments of other people",
            status=403,
            hint="leave AllOwners out to delete your own",
        )
    rows = visible_to(call.invoker).filter(status__in=states.TERMINAL).exclude(build_array_task_filter())
    rows = rows.exclude(PAUSED)
    if not request.all_owners:
        rows = rows.filter(owner=call.invoker)
    if request.before:
        rows = rows.filter(completed_at__lt=parse_time_or_span("Before", request.before, call.now))
    spared = rows.filter(build_only_copy_filter()).order_by("completed_at", "pk").values_list("pk", "name")
    unfetched = dict(spared[:SHOWN])
    rows = rows.exclude(build_only_copy_filter())
    named = list(rows.order_by("completed_at", "pk").values_list("pk", "name"))
    keys = [key for key, _ in named]
    unnamed = list_own_unnamed_volumes(rows) if request.with_unnamed_volumes else []
    total = len(keys)
    if not request.dry_run:
        total = delete_ended_deployments(keys, actor=call.invoker.did)
        unnamed = _delete_unused_volumes(unnamed, call)
    return PruneResponse(
        deployments=keys[:SHOWN],
        names=dict(named[:SHOWN]),
        total=total,
        volumes=[volume.name for volume in unnamed[:SHOWN]],
        unfetched=unfetched or None,
    )
