"""Behaviors of deployments: submit, list, inspect, read logs, shut down, delete, and set the team."""

from collections import deque

from django.db import transaction
from django.db.models import TextField, Value
from django.db.models.fields.json import KeyTextTransform
from django.db.models.lookups import Exact
from pydantic import Field

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import parse_time_or_span
from deployments import messages, worker_interfaces
from deployments.addresses.publishing import list_inherited_publications
from deployments.addresses.selectors import group_publications, list_publications
from deployments.allocations.rules.usage import AllocationUsage
from deployments.allocations.selectors import list_unresponsive_hosts, load_current_usage
from deployments.chains.visibility import reveal_predecessors
from deployments.engine.desired_state import (
    request_allocation_start,
    set_grace_period,
    start_ended_deployment,
)
from deployments.ensemble.graph import list_intermediate_tasks
from deployments.formats.answers import PublicPort
from deployments.logs.rules.query import LogQuery
from deployments.machines.selectors import find_offline_work
from deployments.manifest import build_deployment_manifest
from deployments.models import Allocation, Deployment
from deployments.plans.preview import preview_next_step
from deployments.queue.services.queue import compute_queue_positions
from deployments.remote.services.parts import retry_part_stops
from deployments.rules import states
from deployments.rules.consent import Machines
from deployments.rules.sharing import Level
from deployments.selectors import (
    deployment_get,
    get_allocation_by_name,
    list_deployments,
    select_related_version,
    serialize_allocation,
)
from deployments.services.stop import request_deployment_stop
from deployments.services.succession import list_successors
from deployments.services.timeline import list_timeline_notices
from deployments.services.unconfirmed_ends import list_unreached_hosts
from deployments.sharing.teams import (
    require_deployment_owner,
    require_permitted_team,
    set_deployment_team,
)
from deployments.statements.requests import StopRequested
from deployments.submission import gate
from deployments.submission.services import list_submission_warnings, submit_deployment
from deployments.updates.replacement import require_unchanged_files_kept, resolve_new_deployment
from deployments.versions.selectors import load_version_ensemble
from deployments.vms.lost_disks import require_disks_kept
from node.actors.idempotency import record_affected_work
from node.actors.registry import Call, behavior
from node.actors.rules.message import Message
from node.actors.rules.phrases import ConditionalPhrase

SORTABLE = ("created_at", "updated_at", "completed_at", "name", "status")
LOG_TEXT_BYTES = 262_144


@behavior(
    "/dms/node/deployment/new",
    request=messages.NewDeploymentRequest,
    response=messages.NewDeploymentResponse,
    changes=True,
    max_ahead_s=NUMBERS.deployment_deadline_max_s,
    audit="deploy [{Name:deployment}|something]",
)
def deployment_new(call: Call, request: messages.NewDeploymentRequest) -> messages.NewDeploymentResponse:
    """Deploy an ensemble.

    The answer comes when the ensemble has been checked. The site then places and starts it in the background;
    `/dms/node/deployment/status` tells how far it is.
    """
    deadline_s = request.deadline_s
    if deadline_s is None and call.expires_at is not None and call.source == "peer":
        # The original has no member for the deadline: it uses the message's expiry.
        deadline_s = (call.expires_at - call.now).total_seconds()
    requested = resolve_new_deployment(call.invoker, request, call.source)
    submitted, machines = requested.submitted, requested.machines
    team = require_permitted_team(call.invoker, request.team, call.path) if request.team else None
    work = gate.AdmissionRequest(
        owner=call.invoker,
        node=call.node,
        ensemble=submitted.parsed.require_ensemble(),
        name=request.name,
        machines=machines,
        team=team,
        replaces=request.replace,
    )
    gate.require_owner_approval(work, agreed=request.agreed, queue=request.queue or bool(request.after))
    if request.replace and call.impact and call.impact.ask_first:
        require_unchanged_files_kept(call.invoker, request.name, work.ensemble)
    deployment = submit_deployment(
        owner=call.invoker,
        node=call.node,
        ensemble=submitted,
        now=call.now,
        deadline_s=deadline_s,
        name=request.name,
        note=request.note,
        queue=request.queue,
        queue_s=request.queue_s,
        team=team,
        machines=machines,
        replace_same=request.replace,
        pull=request.pull,
        after=request.after,
        checkpoints=request.checkpoints,
    )
    problems = list_submission_warnings(call.invoker, submitted, own_only=machines == Machines.OWN)
    warnings = [problem.document() for problem in (*problems, *requested.warnings)]
    notices = list_timeline_notices(deployment.pk)
    pending_publications = list_inherited_publications(
        deployment, submitted.parsed.require_ensemble(), call.now
    )
    return messages.NewDeploymentResponse(
        status="OK",
        ensemble_id=deployment.pk,
        warnings=warnings,
        volumes=[data["volume"] for data in notices if "volume" in data],
        replaced=[data["replaced"] for data in notices if "replaced" in data],
        public=[publication.document() for publication in pending_publications]
        or (_list_public_ports(deployment.pk) if any("public" in data for data in notices) else None),
    )


@behavior(
    "/dms/node/deployment/list",
    request=messages.DeploymentListRequest,
    response=messages.DeploymentListResponse,
)
def deployment_list(call: Call, request: messages.DeploymentListRequest) -> messages.DeploymentListResponse:
    """List deployments with their status, filtered, sorted and paged."""
    field = request.sort_by.removeprefix("-")
    if field not in SORTABLE:
        raise Refusal(
            "invalid_request",
            f"SortBy: deployments cannot be sorted by {field!r}",
            hint=f"one of {', '.join(SORTABLE)}",
        )
    unknown = [
        name for name in request.status if name not in (*states.TRANSITIONS, *messages.ORIGINAL_STATES)
    ]
    if unknown:
        raise Refusal(
            "invalid_request",
            f"Status: there is no status {unknown[0]!r}",
            hint=f"one of {', '.join(states.TRANSITIONS)}",
        )
    rows = list_deployments(call.invoker, request.series).order_by(request.sort_by, "pk")
    if request.status:
        rows = rows.filter(status__in=request.status)
    for key, value in request.metadata.items():
        # Build an expression: as a keyword of `filter`, a key from outside could name another lookup.
        rows = rows.filter(Exact(KeyTextTransform(key, "metadata"), Value(value, output_field=TextField())))
    for name, lookup in (
        ("created_after", "created_at__gte"),
        ("created_before", "created_at__lt"),
        ("updated_after", "updated_at__gte"),
        ("updated_before", "updated_at__lt"),
    ):
        text = getattr(request, name)
        if text:
            rows = rows.filter(**{lookup: parse_time_or_span(name, text, call.now)})
    page = list(rows.values_list("pk", "status", "outcome")[request.offset : request.offset + request.limit])
    return messages.DeploymentListResponse(
        deployments={key: status for key, status, _ in page},
        outcomes={key: outcome for key, _, outcome in page if outcome} or None,
        public=sorted(group_publications(key for key, _, _ in page)) or None,
        total=rows.count(),
    )


@behavior(
    "/dms/node/deployment/status",
    request=messages.DeploymentStatusRequest,
    response=messages.DeploymentStatusResponse,
    share=Level.SEE,
)
def deployment_status(
    call: Call, request: messages.DeploymentStatusRequest
) -> messages.DeploymentStatusResponse:
    """Return the status of a deployment and the reason for it."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    reveal_predecessors(call.invoker, [deployment])
    return messages.DeploymentStatusResponse(
        status=deployment.status,
        outcome=deployment.outcome or None,
        unreached=list_unreached_hosts(deployment) or None,
        error=deployment.reason,
        reason_code=deployment.reason_code,
        reason_fields=deployment.reason_fields,
        queue=_find_queue_place(deployment),
        public=_list_public_ports(deployment.pk),
        usage=_load_usage(call, list(deployment.allocations.all())) if request.include_usage else None,
        plan=preview_next_step(deployment, call.now) if request.include_plan else None,
    )


def _load_usage(call: Call, allocations: list[Allocation]) -> dict[str, AllocationUsage]:
    figures = load_current_usage(allocations, call.now)
    return {str(row): figures[row.pk] for row in allocations}


def _list_public_ports(deployment_id: str) -> list[PublicPort] | None:
    return [publication.document() for publication in list_publications(deployment_id)] or None


def _find_queue_place(deployment: Deployment) -> messages.QueuePlace | None:
    position = compute_queue_positions([deployment]).get(deployment.pk)
    if position is None or deployment.queued_at is None:
        return None
    return messages.QueuePlace(
        place=position.number,
        of=position.of,
        why=position.why,
        since=deployment.queued_at.isoformat(),
        until=deployment.queue_until.isoformat() if deployment.queue_until else "",
    )


@behavior(
    "/dms/node/deployment/manifest",
    request=messages.DeploymentRequest,
    response=messages.DeploymentManifestResponse,
    share=Level.SEE,
)
def deployment_manifest(
    call: Call, request: messages.DeploymentRequest
) -> messages.DeploymentManifestResponse:
    """Return the manifest of a deployment: each allocation with its node, address and ports."""
    return messages.DeploymentManifestResponse(
        manifest=build_deployment_manifest(
            deployment_get(call.invoker, request.id, to=call.path), call.invoker
        )
    )


def _read_log_tail(allocation: Allocation, query: LogQuery, notices: list[str] | None = None) -> str:
    """Return the newest part of a log, and add the notices about it to `notices`."""
    source = worker_interfaces.WORKER_INTERFACES.logs
    if source is None:
        return ""
    # A chunk may be a single line, and a log may have millions: copy each chunk only once.
    chunks: deque[bytes] = deque()
    size = 0
    raw_notices: list[bytes] = []
    for chunk in source.read(allocation.pk, query, tell=raw_notices.append):
        chunks.append(chunk)
        size += len(chunk)
        while size - len(chunks[0]) >= LOG_TEXT_BYTES:
            size -= len(chunks.popleft())
    if notices is not None:
        lines = (line.decode(errors="replace").removeprefix("... ").rstrip("\n") for line in raw_notices)
        notices += [line for line in lines if line not in notices]
    return b"".join(chunks)[-LOG_TEXT_BYTES:].decode("utf-8", "replace")


@behavior(
    "/dms/node/deployment/logs",
    request=messages.DeploymentLogsRequest,
    response=messages.DeploymentLogsResponse,
    share=Level.SEE,
)
def deployment_logs(call: Call, request: messages.DeploymentLogsRequest) -> messages.DeploymentLogsResponse:
    """Return lines of an allocation's log.

    The node also writes the whole log to its disk, and the response names the folder.
    """
    deployment = deployment_get(call.invoker, request.ensemble_id, to=call.path)
    allocation = get_allocation_by_name(deployment, request.allocation_name, replaced=True)
    source = worker_interfaces.WORKER_INTERFACES.logs
    notices: list[str] = []
    texts = {
        stream: _read_log_tail(allocation, request.build_query(stream, call.now), notices)
        for stream in ("stdout", "stderr")
        if request.stream in ("both", stream)
    }
    return messages.DeploymentLogsResponse(
        logs_written_to=source.write(allocation.pk) if source else "",
        stdout=texts.get("stdout", ""),
        stderr=texts.get("stderr", ""),
        attempts=source.attempts(allocation.pk) if source else [],
        notices=notices,
    )


@behavior(
    "/dms/node/deployment/info",
    request=messages.DeploymentInfoRequest,
    response=messages.DeploymentInfoResponse,
    share=Level.SEE,
)
def deployment_info(call: Call, request: messages.DeploymentInfoRequest) -> messages.DeploymentInfoResponse:
    """Return the status, manifest, allocations and timeline of a deployment."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    instances = [
        row
        for row in select_related_version(
            deployment.instances.all() if request.include_replaced else deployment.allocations
        )
        if not request.allocation_names or {str(row), row.name} & set(request.allocation_names)
    ]
    allocations = [row for row in instances if row.current]
    logs = None
    if request.include_logs:
        logs = {
            str(row): {
                stream: _read_log_tail(row, LogQuery(stream=stream)) for stream in ("stdout", "stderr")
            }
            for row in allocations
        }
    services = {
        name: spec.get("copy_of") for name, spec in deployment.ensemble["V1"].get("allocations", {}).items()
    }
    events = list(deployment.events.all())
    reveal_predecessors(call.invoker, [deployment, *events])
    return messages.DeploymentInfoResponse(
        id=deployment.pk,
        name=deployment.name,
        status=deployment.status,
        outcome=deployment.outcome or None,
        unreached=list_unreached_hosts(deployment) or None,
        reason=deployment.reason,
        reason_code=deployment.reason_code,
        reason_fields=deployment.reason_fields,
        reasons=deployment.reasons,
        manifest=build_deployment_manifest(deployment, call.invoker),
        allocations=[
            serialize_allocation(row) | {"service": services.get(row.name) or row.name} for row in instances
        ],
        events=[
            {
                "at": event.at.isoformat(),
                "actor": event.actor,
                "kind": event.kind,
                "text": event.text,
                "code": event.code,
                "fields": event.fields,
                "data": event.data,
            }
            for event in events
        ],
        logs=logs,
        usage=_load_usage(call, allocations) if request.include_usage else None,
        queue=_find_queue_place(deployment),
    )


@behavior(
    "/dms/node/deployment/shutdown",
    request=messages.ShutdownRequest,
    response=messages.DeploymentShutdownResponse,
    changes=True,
    audit="stop {ID:deployment}",
    share=Level.MANAGE,
)
def deployment_shutdown(call: Call, request: messages.ShutdownRequest) -> messages.DeploymentShutdownResponse:
    """Stop a deployment in any phase; its logs and its timeline stay.

    A name also stops the new version that is about to replace the deployment; an id stops only that deployment.
    """
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    ended = not deployment.expected_to_run
    if ended and list_unreached_hosts(deployment):
        retry_part_stops(deployment)
        return messages.DeploymentShutdownResponse(ok=True)
    if ended:
        raise Refusal(
            "deployment_not_running",
            f"the deployment is not running: it is {deployment.status}",
            status=409,
            hint="nothing is left to stop",
        )
    require_disks_kept(call, request.id, deployment.instances.all())
    offline = sorted({work.instance.node.name for work in find_offline_work(deployment.instances.all())})
    by_name = request.id == deployment.name or not deployment.pk.startswith(request.id)
    with transaction.atomic():
        record_affected_work(deployment.pk)
        set_grace_period(deployment.instances.all(), request.grace_s)
        for row in (*(list_successors(deployment, call.invoker, call.path) if by_name else ()), deployment):
            request_deployment_stop(row, StopRequested(str(call.invoker)), actor=call.invoker.did)
    return messages.DeploymentShutdownResponse(ok=True, offline=offline or None)


@behavior(
    "/dms/node/deployment/start",
    request=messages.DeploymentStartRequest,
    response=messages.DeploymentStartResponse,
    changes=True,
    audit="start {ID:deployment} again",
    share=Level.MANAGE,
)
def deployment_start(
    call: Call, request: messages.DeploymentStartRequest
) -> messages.DeploymentStartResponse:
    """Start an ended deployment again, or ended allocations of a running one, with their volumes, names and ports."""
    deployment = deployment_get(call.invoker, request.id, to=call.path)
    rows = [get_allocation_by_name(deployment, name) for name in request.allocation_names]
    actor, name = call.invoker.did, call.invoker.name
    if deployment.status in states.TERMINAL:
        gate.require_price_approval(
            gate.AdmissionRequest.from_deployment(deployment), call.invoker, agreed=request.agreed
        )
        keys = [row.pk for row in rows]
        started = start_ended_deployment(
            deployment.pk,
            keys,
            now=call.now,
            deadline_s=request.deadline_s,
            queue=request.queue,
            resume=request.resume,
            force=request.force,
            viewer=call.invoker,
            actor=actor,
            name=name,
        )
        return messages.DeploymentStartResponse(id=deployment.pk, started=started)
    ended = [
        row
        for row in rows or deployment.allocations.exclude(status=Allocation.Status.COMPLETED)
        if row.startable
    ]
    if between := list_intermediate_tasks(
        load_version_ensemble(deployment.version_id), [row.name for row in ended]
    ):
        ended += (row for row in deployment.allocations.filter(name__in=between) if row.startable)
    # Each wish is a step of the engine, so what another waits for comes first.
    for row in sorted(ended, key=lambda row: row.level):
        request_allocation_start(row, actor=actor, name=name, resume=request.resume, force=request.force)
    return messages.DeploymentStartResponse(
        id=deployment.pk, started=sorted(map(str, ended)), unreached=list_unresponsive_hosts(ended) or None
    )


class DeploymentTeamRequest(Message):
    """A deployment and the team to share it with; an empty team ends the sharing."""

    id: str = Field(alias="ID")
    team: str | None = Field(
        "", alias="Team", max_length=130, description="ORGANISATION/TEAM, empty or null."
    )


class DeploymentTeamResponse(Message):
    """The deployment and its team."""

    id: str = Field(alias="ID")
    team: str = Field("", alias="Team")


@behavior(
    "/dms/node/deployment/team",
    request=DeploymentTeamRequest,
    response=DeploymentTeamResponse,
    changes=True,
    audit=ConditionalPhrase(
        "Team", "", "share {ID:deployment} with {Team:team}", "stop sharing {ID:deployment} with a team"
    ),
)
def deployment_team(call: Call, request: DeploymentTeamRequest) -> DeploymentTeamResponse:
    """Share a deployment with a team, or stop sharing it.

    The team's members see the deployment and may do with it what their role allows.
    """
    deployment = deployment_get(call.invoker, request.id)
    require_deployment_owner(deployment, call.invoker)
    team = require_permitted_team(call.invoker, request.team, call.path) if request.team else None
    set_deployment_team(deployment, team, actor=call.invoker)
    return DeploymentTeamResponse(id=deployment.pk, team=str(team or ""))
