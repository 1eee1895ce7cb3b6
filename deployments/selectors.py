"""Queries for deployments and their rows. People get rows only through the functions `..._visible_to`."""

import json
from collections.abc import Iterable
from functools import lru_cache
from typing import NotRequired, TypedDict

from django.db.models import Exists, OuterRef, Q, QuerySet

from capabilities.models import Identity
from capabilities.paging import prefix_related_fields
from capabilities.people.naming import filter_by_owned_name, find_owner_filter
from capabilities.people.services import describe_team_denial, list_team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.allowances.rights import list_restriction_warnings
from deployments.ensemble.problems import Problem
from deployments.ensemble.replica_expansion import list_shared_writer_warnings
from deployments.ensemble.standby import list_standby_data_warnings
from deployments.formats.answers import GivenPort
from deployments.machines.selectors import find_offline_instances, list_placed_jobs
from deployments.models import (
    HOLDS_NAME,
    LIST_DEFERRED_FIELDS,
    Allocation,
    AllocationTombstone,
    Array,
    BidRequest,
    Deployment,
    DeploymentEvent,
    ExecSession,
    Sharing,
    Subnet,
)
from deployments.rules import states
from deployments.rules.container_rights import ContainerRights, is_affected_by_restrictions
from deployments.rules.demand import Demand
from deployments.rules.events import EventKind
from deployments.rules.machines import list_split_network_warnings
from deployments.rules.outcomes import Outcome
from deployments.rules.sharing import Level
from deployments.versions.selectors import find_readable_ensemble
from node.actors.registry import REGISTRY
from node.machines.rules.instances import FIRST_ROUND
from node.machines.rules.resources import Resources, sum_resource_amounts

# No id is longer, and SQLite refuses a pattern of 50 kB.
ID_LENGTH = 64
ID_SHORT = 8
SHOWN = 5
LATEST = 25
# Jobs that were refused, or cancelled while they waited.
NEVER_RAN = (
    Q(only_tasks=True, status__in=states.TERMINAL, running_at=None)
    & ~Q(outcome=Outcome.COMPLETED)
    & ~Exists(Allocation.objects.filter(deployment=OuterRef("pk"), attempt__gt=0))
)
DEMANDS_KEPT = 256
# The part of the right to a terminal that reads results. It is no behavior, and lasts longer for a guest.
READ_RESULTS = "/dms/node/allocation/exec/results"


def visible_to(identity: Identity) -> QuerySet[Deployment]:
    """Return the deployments that an identity may see: its own, its teams' and shared ones, or all."""
    rows = Deployment.objects.filter(delete_wanted=False)
    if only := get_scoped_deployment_id(identity):
        rows = rows.filter(pk=only)
    return rows if can_see_all_deployments(identity) else rows.filter(_build_access_filter(identity, "owner"))


def list_deployments(identity: Identity, series: str = "") -> QuerySet[Deployment]:
    """Return the deployments that lists show: those that are no runs of a series, or the runs of one."""
    return visible_to(identity).filter(series=series)


def build_shared_filter(identity: Identity) -> Q:
    """Return the filter for the deployments that others share with an identity, or with one of its teams."""
    return _build_access_filter(identity, "owner") & ~Q(owner=identity)


def build_queued_filter() -> Q:
    """Return the filter for deployments that wait in a queue, and have not been told to stop."""
    return Q(status=states.PREPARING, desired=states.Desired.RUN, queued_at__isnull=False)


def sum_needed_resources(deployment: Deployment) -> Resources | None:
    """Return what a deployment needs; None when it has ended."""
    if deployment.status not in states.UNFINISHED:
        return None
    return _sum_demand_json(json.dumps(deployment.demand or {}))


@lru_cache(maxsize=DEMANDS_KEPT)
def _sum_demand_json(demand: str) -> Resources:
    """Return the sum of a demand in JSON. A list asks for each of its rows, and most demands repeat."""
    return sum_resource_amounts(Demand.parse(json.loads(demand)).parts)


def _build_access_filter(identity: Identity, owner: str, deployment: str = "") -> Q:
    """Return the filter for rows of the identity, of its teams, and of what people share with it.

    `deployment` is the prefix that leads to the deployment. The filter uses one column if nothing is shared.
    """
    condition = Q(**{owner: identity})
    if teams := list_team_ids(identity):
        condition |= Q(**{f"{deployment}team__in": teams})
    if shared := load_share_levels(identity):
        condition |= Q(**{f"{deployment}pk__in": list(shared)})
    return condition


def allocations_visible_to(identity: Identity) -> QuerySet[Allocation]:
    """Return the instances that an identity may see, also replaced ones: those of `visible_to`."""
    # Excluding the few deployments that are being deleted is faster than joining the deployment of every row.
    # Usually there are none, and then `Exists` spares the database a lookup for each row.
    rows = Allocation.objects.exclude(Exists(_select_deleted_ids()), deployment__in=_select_deleted_ids())
    if only := get_scoped_deployment_id(identity):
        rows = rows.filter(deployment_id=only)
    return (
        rows
        if can_see_all_deployments(identity)
        else rows.filter(_build_access_filter(identity, "owner", "deployment__"))
    )


def bid_requests_visible_to(identity: Identity) -> QuerySet[BidRequest]:
    """Return the bid requests of the deployments that an identity may see, and received ones if it may see all."""
    visible = Q(deployment__in=visible_to(identity).values("pk"))
    sees_everything = can_see_all_deployments(identity) and not get_scoped_deployment_id(identity)
    return BidRequest.objects.filter(visible | Q(deployment=None) if sees_everything else visible)


def events_visible_to(identity: Identity) -> QuerySet[DeploymentEvent]:
    """Return the timeline lines that an identity may see: those of its deployments, or all if it may see all."""
    if can_see_all_deployments(identity) and not get_scoped_deployment_id(identity):
        return DeploymentEvent.objects.exclude(deployment__in=_select_deleted_ids())
    return DeploymentEvent.objects.filter(deployment__in=visible_to(identity).values("pk"))


def list_latest_events(identity: Identity, count: int) -> list[DeploymentEvent]:
    """Return the newest timeline lines that an identity may see, without progress, newest first.

    For an identity that sees all, an index yields them in order. For others the index might pass over any number of
    other people's lines, so only their latest deployments and latest unfinished deployments count.
    """
    rows = events_visible_to(identity)
    if not can_see_all_deployments(identity) or get_scoped_deployment_id(identity):
        deployments = list_deployments(identity)
        latest = deployments.order_by("-updated_at").values_list("pk", flat=True)
        keys = {*latest[:LATEST], *latest.filter(status__in=states.UNFINISHED)[:LATEST]}
        rows = DeploymentEvent.objects.filter(deployment_id__in=keys)
    rows = rows.exclude(kind=EventKind.PROGRESS).select_related("deployment")
    return list(
        rows.defer(*prefix_related_fields("deployment", LIST_DEFERRED_FIELDS)).order_by("-at", "-id")[:count]
    )


def _select_deleted_ids() -> QuerySet[Deployment, str]:
    return Deployment.objects.filter(delete_wanted=True).values_list("pk", flat=True)


def tombstones_visible_to(identity: Identity) -> QuerySet[AllocationTombstone]:
    """Return the tombstones that an identity may see: those of its own allocations, or all if it may see all."""
    rows = AllocationTombstone.objects.all()
    if only := get_scoped_deployment_id(identity):
        rows = rows.filter(deployment_id=only)
    return rows if can_see_all_deployments(identity) else rows.filter(owner_did=identity.did)


def exec_sessions_visible_to(identity: Identity) -> QuerySet[ExecSession]:
    """Return the exec sessions that an identity may see: its own and those in its allocations, or all."""
    rows = ExecSession.objects.select_related("owner", "allocation", "volume")
    if only := get_scoped_deployment_id(identity):
        rows = rows.filter(allocation__deployment_id=only)
    return (
        rows
        if can_see_all_deployments(identity)
        else rows.filter(
            Q(owner=identity)
            | _build_access_filter(identity, "allocation__owner", "allocation__deployment__")
        )
    )


def deployment_get(identity: Identity, key: str, to: str = "") -> Deployment:
    """Return a deployment by its id, the first 8 or more characters of the id, its name, or `owner/name`.

    `capabilities.people.naming` says whose a name means. Of theirs, it is the one that is `serving`, else the
    `find_last_active_deployment`. Raise Refusal `not_found` if the deployment does not exist or the identity may not
    see it: the two cases look the same. Raise `ambiguous` if it is not clear which one is meant. With `to`, the path
    of a behavior, raise `not_authorized` if somebody shares the deployment with the identity, and that does not
    include this path.
    """
    deployment = _find_deployment(identity, key)
    if deployment is None:
        raise _build_not_found_refusal(identity, key)
    if to:
        require_deployment_access(identity, deployment, to)
    return deployment


def _find_deployment(identity: Identity, key: str) -> Deployment | None:
    rows = visible_to(identity)
    if exact_match := rows.filter(pk=key).first():
        return exact_match
    # Only the caller's own name comes before an id: anybody could call theirs like the beginning of one.
    prefix_matches = list(rows.filter(build_id_prefix_filter(key)).order_by("-created_at")[: SHOWN + 1])
    if prefix_matches and not rows.filter(owner=identity, name=key).exists():
        if len(prefix_matches) > 1:
            raise _build_ambiguity_refusal(
                f"have an id that begins with {key}", prefix_matches, shown=ID_LENGTH
            )
        return prefix_matches[0]
    named = filter_by_owned_name(rows, identity, key, what="deployments").order_by("-created_at")
    live = filter_serving_deployments(named.filter(HOLDS_NAME)[:LATEST])
    if len(live) > 1:
        raise _build_ambiguity_refusal(f"named {key} have not ended", live)
    return live[0] if live else find_last_active_deployment(named)


def filter_serving_deployments(unfinished: Iterable[Deployment]) -> list[Deployment]:
    """Return those of one name that the name may mean: a predecessor until it is told to stop, then its successor."""
    rows = list(unfinished)
    active = [row for row in rows if row.sleeping or not row.stopping] or rows
    keys = {row.pk for row in active}
    return [row for row in active if keys.isdisjoint(row.predecessors)] or active


def find_last_active_deployment(newest_first: QuerySet[Deployment]) -> Deployment | None:
    """Return the one that was submitted or started last.

    One that still names predecessors never took over. A job that never ran counts only if no other did.
    """
    took_over = newest_first.filter(predecessors=[])
    for rows in (took_over.exclude(NEVER_RAN), took_over):
        if newest := rows.first():
            break
    else:
        return newest_first.first()
    later = DeploymentEvent.objects.filter(
        kind="start", at__gt=newest.created_at, deployment__in=rows.values("pk")
    )
    started = later.select_related("deployment").last()
    return started.deployment if started else newest


def build_id_prefix_filter(key: str) -> Q:
    """Match the ids that begin with `key`. Less than a short id would match by chance, so it matches none."""
    return Q(pk__startswith=key) if ID_SHORT <= len(key) <= ID_LENGTH else Q(pk__in=())


def _build_not_found_refusal(identity: Identity, key: str) -> Refusal:
    refusal = not_found("deployment", key)
    refusal.hint = (
        f"give its name, OWNER/NAME, its id, or the id's first 8 characters; {DMS} ps --all lists them"
    )
    own = Array.objects.filter(Q(name=key) | build_id_prefix_filter(key), owner=identity)
    if not get_scoped_deployment_id(identity) and own.exists():
        refusal.hint = f"that is an array; {DMS} deployments array --help lists the commands for it"
    return refusal


def get_allocation(identity: Identity, key: str, name: str, to: str, *, replaced: bool = False) -> Allocation:
    """Return an allocation of the deployment `key`. Without a `name`, the key may end with `/ALLOCATION`.

    So `a/b` has two readings. It is the allocation b if a is an id or the caller's own deployment with such an
    allocation, or if a is no owner. A deployment that somebody shares thus never hides an owner.
    """
    head, _, tail = key.rpartition("/")
    if head and not name:
        has_allocation = Q(allocations__name=tail.partition("~")[0].rpartition(".")[2]) | Q(allocations=None)
        certain = visible_to(identity).filter(
            build_id_prefix_filter(head) | (Q(owner=identity, name=head) & has_allocation)
        )
        if certain.exists() or (find_owner_filter(head) is None and _find_deployment(identity, key) is None):
            key, name = head, tail
    return get_allocation_by_name(deployment_get(identity, key, to), name, replaced=replaced)


def level_covers_behavior(level: Level, path: str) -> bool:
    """Say whether the level includes the behavior `path`, whose declaration names the lowest one that does."""
    declared = REGISTRY.get(path.rpartition("/")[0] if path == READ_RESULTS else path)
    levels = list(Level)
    return declared is not None and declared.share in levels[: levels.index(level) + 1]


def describe_access_denial(identity: Identity, deployment: Deployment, path: str) -> str:
    """Return why `identity` may not invoke `path` on a deployment that it sees, empty when it may."""
    if deployment.owner_id == identity.pk or can_see_all_deployments(identity):
        return ""
    level = load_share_levels(identity).get(deployment.pk)
    if deployment.team_id is None and level is None:
        return f"{deployment.owner} does not share it"
    if level is not None and level_covers_behavior(level, path):
        return ""
    if deployment.team_id is None or (
        level is not None and deployment.team_id not in list_team_ids(identity)
    ):
        return f"{deployment.owner} shares it so that {identity} may only {level} it"
    return describe_team_share_denial(identity, deployment, path)


def require_deployment_access(identity: Identity, deployment: Deployment, path: str) -> None:
    """Raise Refusal `not_authorized` if the deployment is not shared so that the identity may invoke `path` on it."""
    reason = describe_access_denial(identity, deployment, path)
    if reason:
        raise Refusal(
            "not_authorized",
            f"{identity} may not invoke {path} on {deployment.name}: {reason}",
            status=403,
            hint=f"ask {deployment.owner} to share more, or an admin of the organisation for another role in the team",
            capability=path,
        )


def _build_ambiguity_refusal(fact: str, matches: list[Deployment], shown: int = ID_SHORT) -> Refusal:
    ids = ", ".join(f"{row.pk[:shown]} ({row.status})" for row in matches[:SHOWN])
    count = f"{len(matches)}" if len(matches) <= SHOWN else f"more than {SHOWN}"
    return Refusal(
        "ambiguous",
        f"{count} deployments {fact}",
        status=409,
        hint=f"give the id; the newest first: {ids}",
    )


def build_instances_filter(key: str) -> Q:
    """Return the filter for all instances of the allocation with this id; with `~ROUND` for that one alone."""
    public, marked, number = key.partition("~")
    deployment, _, names = public.partition("_")
    node, _, name = names.partition(".")
    rows = Q(deployment_id=deployment, ensemble_node=node, name=name)
    if not marked:
        return rows
    return rows & Q(pk=public if number == FIRST_ROUND else key)


def build_instance_id_filter(key: str) -> Q:
    """Return the filter for the instance that an id means: the one that serves now, unless it ends with `~ROUND`."""
    return build_instances_filter(key) if "~" in key else build_instances_filter(key) & Q(current=True)


def find_instance_key(allocation_id: str) -> str:
    """Return the key of the instance that an id means, empty if there is none."""
    return (
        Allocation.objects.filter(build_instance_id_filter(allocation_id))
        .values_list("pk", flat=True)
        .first()
        or ""
    )


def get_allocation_by_name(deployment: Deployment, name: str, *, replaced: bool = False) -> Allocation:
    """Return an allocation by `node.allocation`, name or id; with an empty `name`, the only allocation.

    A name that ends with `~ROUND` means one instance. Only with `replaced` may that be one that does not serve.
    """
    rows = list(deployment.allocations.all())
    base_name, marked, number = name.partition("~")
    if marked and replaced:
        # A version may have dropped its allocation, or put that on another ensemble node.
        rows += deployment.instances.filter(current=False).defer("spec")
    match = next((row for row in rows if base_name in {str(row), row.name, row.public_id}), None)
    if not name and len(rows) == 1:
        match = rows[0]
    if match and marked:
        # Sites name an instance by its round, also their first one, whose key has none.
        alike = deployment.instances.filter(build_instances_filter(match.public_id))
        match = next(
            (row for row in alike if number in (str(row.round), row.instance_id.partition("~")[2])), None
        )
    if match is None:
        refusal = not_found("allocation", name or "(none given)")
        refusal.hint = "one of: " + (
            ", ".join(dict.fromkeys(map(str, rows))) or "none, the deployment was not placed"
        )
        raise refusal
    if not (match.current or replaced):
        raise Refusal(
            "allocation_not_running",
            f"{match.instance_name} is not the instance of {match} that serves now",
            status=409,
            hint=f"name it without ~{number}",
        )
    return match


def select_related_version[Row: (Deployment, Allocation)](rows: QuerySet[Row]) -> QuerySet[Row]:
    """Read the number of each row's version in the same query, without its documents."""
    return rows.select_related("version").defer(
        "version__source", "version__ensemble", "version__compose_file"
    )


class AllocationView(TypedDict):
    """An instance of an allocation as behaviors show it. The info of a deployment adds its `service`."""

    id: str
    name: str
    instance: str
    current: bool
    replaces: str | None
    version: int
    desired: str
    awaits: str
    deployment_id: str
    node: str | None
    type: str
    executor: str
    status: str
    reason: str
    detail: str
    progress: str
    progress_kind: str | None
    exit_code: int | None
    health: str
    health_detail: str
    health_failures: int
    health_checked_at: str | None
    attempt: int
    up_at: str | None
    early_ends: int
    restart_why: str
    restart_at: str | None
    execution_id: str
    dns_name: str
    priv_addr: str
    ports: list[GivenPort]
    exposed: list[int]
    started_at: str | None
    ended_at: str | None
    service: NotRequired[str]


def serialize_allocation(allocation: Allocation) -> AllocationView:
    """Return an allocation as behaviors show it. Read a list of them `select_related_version`."""
    return {
        "id": allocation.public_id,
        "name": str(allocation),
        "instance": allocation.instance_id,
        "current": allocation.current,
        "replaces": allocation.replaced_instance_id,
        "version": allocation.version.number,
        "desired": allocation.desired,
        "awaits": allocation.awaits,
        "deployment_id": allocation.deployment_id,
        "node": str(allocation.node_id) if allocation.node_id else None,
        "type": allocation.type,
        "executor": allocation.executor,
        "status": allocation.status,
        "reason": allocation.reason,
        "detail": allocation.detail,
        "progress": allocation.progress,
        "progress_kind": allocation.progress_kind,
        "exit_code": allocation.exit_code,
        "health": allocation.health,
        "health_detail": allocation.health_detail,
        "health_failures": allocation.health_failures,
        "health_checked_at": allocation.health_checked_at.isoformat()
        if allocation.health_checked_at
        else None,
        "attempt": allocation.attempt,
        "up_at": allocation.up_at.isoformat() if allocation.up_at else None,
        "early_ends": allocation.early_ends,
        "restart_why": allocation.restart_why,
        "restart_at": allocation.restart_at.isoformat() if allocation.restart_at else None,
        "execution_id": allocation.execution_id,
        "dns_name": allocation.dns_name,
        "priv_addr": allocation.priv_addr,
        "ports": allocation.ports,
        "exposed": [int(port) for port in allocation.exposed.split()],
        "started_at": allocation.started_at.isoformat() if allocation.started_at else None,
        "ended_at": allocation.ended_at.isoformat() if allocation.ended_at else None,
    }


def build_launched_filter(prefix: str = "") -> Q:
    """Return the filter for `Deployment.launched`. `prefix` is the prefix that leads to the deployment."""
    return Q(**{f"{prefix}status__in": states.LAUNCHED, f"{prefix}running_at__isnull": False})


def list_placement_warnings(deployment: Deployment) -> list[Problem]:
    """Return the warnings about where the allocations of a deployment are."""
    nodes = deployment.ensemble["V1"].get("nodes", {})
    redundant = any(node.get("redundancy") for node in nodes.values())
    ensemble = find_readable_ensemble(deployment.version_id)
    warnings = list_standby_data_warnings(ensemble) if ensemble and redundant else []
    warnings += list_shared_writer_warnings(ensemble) if ensemble else []
    if ensemble and (
        names := {name for name, spec in ensemble.allocations.items() if is_affected_by_restrictions(spec)}
    ):
        rows = (
            deployment.allocations.filter(rights=ContainerRights.TIGHT)
            .select_related("node")
            .only("name", "node", "deployment")
        )
        if tight := {row.node for row in rows if row.name in names}:
            warnings += list_restriction_warnings(tight, deployment.owner)
    if deployment.waits_for_machine or deployment.status == states.UPDATING:
        warnings += _list_offline_job_warnings(deployment)
    if len(nodes) < 2:
        return warnings
    placed = deployment.allocations.order_by("name").values_list("node_id", "node__name", "name")
    if not deployment.has_subnet:
        return warnings + list_split_network_warnings(placed)
    problems = Subnet.objects.filter(pk=deployment.pk).values_list("troubles", flat=True).first() or {}
    reasons = [problems[key] for key in sorted(problems)]
    if not deployment.allocations.filter(node__peer_id__in=list(problems)).exists():
        return warnings
    return warnings + list_split_network_warnings(placed, reasons)


def _list_offline_job_warnings(deployment: Deployment) -> list[Problem]:
    """Return for each job whose machine is offline how its owner can give up waiting."""
    hint = f"to give up waiting, {DMS} deployments move {deployment.pk[:8]} --from-copy"
    return [
        Problem(
            "offline",
            0,
            0,
            f"if {work.instance.node.name} is off, the job continues when it is back. It can also continue on "
            "another machine from the last copy of its results, and may then run twice for a while",
            hint,
        )
        for work in find_offline_instances(list_placed_jobs(deployment.instances.all()))
        if not work.instance.parsed_spec.volumes
    ]


def load_share_levels(identity: Identity) -> dict[str, Level]:
    """Return the deployments that other people share with the identity, by id, with the level.

    They are read once per request, see `capabilities.services.enable_rights_cache`.
    """
    levels: dict[str, Level] | None = identity.__dict__.get("_shared")
    if levels is None:
        rows = Sharing.objects.filter(identity_id=identity.pk).values_list("deployment_id", "level")
        levels = {key: Level(level) for key, level in rows}
        if "_remembers" in identity.__dict__:
            identity.__dict__["_shared"] = levels
    return levels


def describe_team_share_denial(identity: Identity, deployment: Deployment, path: str) -> str:
    """Return why the share with a team, or the identity's role in it, does not allow `path`; empty if both do."""
    if deployment.team_id is None:
        return f"{deployment.owner} shares it with no team"
    if not level_covers_behavior(Level(deployment.team_level), path):
        return f"{deployment.owner} shares it so that the team may only {deployment.team_level} it"
    return describe_team_denial(identity, deployment.team_id, path)
