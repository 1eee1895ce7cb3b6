"""Loads the facts of a deployment from the database. The caller holds the deployment's row lock.

This runs whenever an instance starts, so the usual case costs one query. Other facts are loaded only when needed.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from django.db.models import Min, Q
from django.db.models.functions import Coalesce

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import PlainText, Statement
from capabilities.selectors import get_site_context
from capabilities.statement_columns import load_reason
from deployments import models
from deployments.allocations.rules.health import UNREADY, NonBlockingAllocations
from deployments.allocations.rules.start_faults import START_CAUSES, START_MACHINES_MAX
from deployments.allocations.services.health import load_non_blocking_allocations
from deployments.allocations.services.uptime import find_worst_problem
from deployments.backups.recovery_progress import load_recoveries
from deployments.backups.recovery_selectors import is_node_gone
from deployments.bids.services.constraints import list_failed_starts
from deployments.bids.services.rounds import load_largest_offer
from deployments.engine.facts import BiddingState, DeploymentFacts, DeploymentProblem, RoundOpen
from deployments.engine.rules import losses
from deployments.engine.rules.phases import Phase
from deployments.engine.subjects import Instance, JobFacts, MachineFacts, PartFacts, Predecessor
from deployments.engine.update.active_update import find_last_move_time, load_update_facts
from deployments.lending.pauses import find_evicting_pauses
from deployments.machines.selectors import find_offline_sleeper
from deployments.models import EXPECTED_TO_RUN, Deployment
from deployments.queue.services.queue import explain_lost_permission
from deployments.remote.rules import LOST_TIMEOUT, explain_wait, find_pause_reason, parse_refusal_reasons
from deployments.remote.services.bids import require_would_bid
from deployments.rules.failures import (
    ENDED_BY_PROVIDER,
    GIVEN_BACK,
    MACHINE_CAUSES,
    OUTGROWN,
    WRITTEN_OFF,
    Cause,
)
from deployments.rules.progress import parse_progress_kind
from deployments.rules.states import (
    ALLOCATION_TERMINAL,
    EVICTIONS,
    AllocationStatus,
    Desired,
    HealthState,
    Interruption,
    PartState,
    Resume,
    Status,
)
from deployments.rules.versions import DesiredAllocation
from deployments.services.deadlines import explain_stall_after_restart, list_worker_restarts
from deployments.services.timeline import load_last_start_time
from deployments.statements.absences import SiteAgreementEnded, SiteSilentTooLong
from deployments.statements.steps import UnreadableFile
from deployments.versions.selectors import (
    load_scaled_allocations,
    load_sleep_timeout_s,
    load_version_allocations,
)
from node.hosts.selectors import get_leader_node
from node.models import Node
from node.peers.selectors.names import SiteNames
from node.profile.rules.preferences import GUEST_HOURS, is_bound_to_hours, is_within_hours
from node.workers.downtime import measure_downtime_s
from node.workers.selectors import find_listening_start

MACHINE_COLUMNS: Final = (
    "node__name",
    "node__site",
    "node__lost_at",
    "node__left_at",
    "node__drain_moves_services",
    "node__drain_deadline",
    "node__draining_at",
    f"node__preferences__{GUEST_HOURS}",
)
COLUMNS: Final = (
    "id", "name", "ensemble_node", "node_id", "version_id", "round", "level", "awaited_to_end", "current", "spare",
    "desired", "desired_attempt", "leased", "generation", "status", "attempt", "execution_id", "prepared_at",
    "health", "health_detail", "early_ends", "progress", "reason", "detail", "exit_code", "started_at", "up_at",
    "progress_kind", "blocked_by", "blocked_reason", "leave_reason", "evicted",
    "desired_reason", "desired_reason_code", "desired_reason_fields", "give_back_reason",
    "contract__ends_at", "contract__leave_at", "deployment_id",
    "interruption", "checkpoint", "checkpoint_due", "checkpoint_problem", "resume", "results_since", "owner__kind",
)  # fmt: skip


def load_deployment_facts(
    deployment: Deployment, now: datetime, bidding: BiddingState = None
) -> DeploymentFacts:
    """Return the facts of a deployment. `bidding` is the bidding state reached in this transaction."""
    return load_facts_in_bulk({deployment: bidding}, now)[0]


def load_facts_in_bulk(biddings: Mapping[Deployment, BiddingState], now: datetime) -> list[DeploymentFacts]:
    """Return the facts of several deployments. One query reads the instances of all."""
    replaced = Q(current=False, desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL)
    rows: dict[str, list[Any]] = {deployment.pk: [] for deployment in biddings}
    if rows:
        instances = models.Allocation.objects.filter(deployment__in=list(rows)).exclude(replaced)
        for row in instances.order_by("level", "pk").values_list(*COLUMNS, *MACHINE_COLUMNS, named=True):
            rows[row.deployment_id].append(row)
    return [
        _build_facts(deployment, rows[deployment.pk], bidding, now)
        for deployment, bidding in biddings.items()
    ]


def _build_facts(
    deployment: Deployment, rows: Sequence[Any], bidding: BiddingState, now: datetime
) -> DeploymentFacts:
    version, unreadable = _load_desired_version(deployment)
    instances = tuple(_build_instances(deployment, rows, version, now))
    # Skip the query if there was no round yet, or a single round that placed only local instances.
    known_rounds = 1 if instances else 0
    may_have_parts = deployment.attempt > known_rounds or any(instance.site for instance in instances)
    parts = _load_parts(deployment, now) if may_have_parts and not deployment.site else {}
    may_move = any(instance.notice or instance.interruption for instance in instances)
    has_unready = any(map(_is_unready, instances))
    has_problem = any(map(_has_problem, instances))
    facts = DeploymentFacts(
        id=deployment.pk,
        desired=Desired(deployment.desired),
        failure=deployment.failure_statement,
        series=deployment.parent_series,
        version=version,
        instances=instances,
        parts=parts,
        job=_load_job(deployment, now) if deployment.site else None,
        predecessors=load_predecessor_facts(deployment),
        update=load_update_facts(deployment),
        moved_at=find_last_move_time(deployment) if may_move else None,
        status=Status(deployment.status),
        reason=deployment.reason_statement,
        reasons=tuple(deployment.reasons),
        changed_at=deployment.updated_at,
        deadline_at=deployment.deadline_at,
        patience_s=deployment.patience_s,
        running_at=deployment.running_at,
        waits_for_machine=bool(deployment.waits_for_machine),
        ended=deployment.completed_at is not None,
        round=deployment.attempt,
        bidding=bidding,
        awaits=bool(deployment.awaits),
        may_sleep=bool(load_sleep_timeout_s(deployment)),
        asleep=deployment.asleep_at is not None and not deployment.site,
        queue_wanted=deployment.queue_wanted,
        queued=deployment.queued_at is not None,
        queue_until=deployment.queue_until,
        forbidden=unreadable or explain_lost_permission(deployment),
        stalled=explain_stall_after_restart(deployment, now),
        awake_at=find_listening_start() if parts else None,
        unwaited=load_non_blocking_allocations(deployment) if has_unready else NonBlockingAllocations(),
        trouble=DeploymentProblem(*find_worst_problem(deployment)) if has_problem else DeploymentProblem(),
    )
    ended_by_provider = any(instance.cause in ENDED_BY_PROVIDER for instance in instances)
    if facts.launching and ended_by_provider:
        started_at = load_last_start_time(deployment)
        ended = deployment.instances.filter(reason__in=ENDED_BY_PROVIDER, created_at__gte=started_at)
        ended_rounds = ended.order_by().values("round").distinct().count()
        facts = replace(facts, setbacks=ended_rounds)
    if facts.is_single_job and any(instance.cause in START_CAUSES for instance in instances):
        facts = _mark_failed_starts(deployment, facts)
    if rows and rows[0].owner__kind == Identity.Kind.GUEST and not facts.asleep:
        facts = _mark_refused_starts(deployment, facts)
    if any(instance.cause in OUTGROWN for instance in instances):
        facts = replace(facts, largest_offer=load_largest_offer(deployment))
    if facts.waking and (sleeper := find_offline_sleeper(deployment)):
        facts = replace(facts, offline_reason=explain_wait(sleeper.instance.node.name, sleeper.absence, now))
    if facts.groups and any(instance.status is AllocationStatus.FAILED for instance in instances):
        facts = replace(facts, group_failures=_load_group_failures(deployment, facts))
    if targets := losses.map_restore_targets(facts):
        facts = replace(facts, recoveries=load_recoveries(deployment, targets, now))
    # An instance may go missing again within this step.
    placing = facts.missing or facts.status is Status.UPDATING or facts.redundant
    return _add_round_facts(deployment, facts) if deployment.attempt and placing else facts


def _mark_failed_starts(deployment: Deployment, facts: DeploymentFacts) -> DeploymentFacts:
    """Return the facts in which a job leaves the machines that could not start it, while others are left to try."""
    if facts.update or any(desired.pinned or desired.spec.volumes for desired in facts.version.values()):
        return facts
    starts = list_failed_starts(deployment)
    tried = {start.node_id for start in starts}
    may_leave = 0 < len(tried) < START_MACHINES_MAX and Node.known.exclude(pk__in=tried).exists()
    keys = {start.key for start in starts if may_leave or start.desired == Desired.RETIRE}
    marked = (replace(instance, tries_elsewhere=instance.key in keys) for instance in facts.instances)
    return replace(facts, instances=tuple(marked))


def _mark_refused_starts(deployment: Deployment, facts: DeploymentFacts) -> DeploymentFacts:
    """Return the facts in which the ended instances of a guest account start again only if their nodes would bid.

    For the work of another site, `deployments.engine.admission` checks this.
    """
    keys = {instance.key for instance in facts.list_in_phase(Phase.RESUMING)}
    if not keys:
        return facts
    try:
        require_would_bid(deployment.owner, deployment, list(deployment.instances.filter(pk__in=keys)))
    except Refusal as refusal:
        reason = PlainText(refusal.detail)
        marked = (
            replace(instance, start_refusal=reason) if instance.key in keys else instance
            for instance in facts.instances
        )
        return replace(facts, instances=tuple(marked))
    return facts


def _load_group_failures(deployment: Deployment, facts: DeploymentFacts) -> dict[str, tuple[datetime, ...]]:
    """Return when each run of each group failed. The replicas of one run share their bidding round."""
    failed = deployment.instances.filter(
        status=AllocationStatus.FAILED,
        version=deployment.version_id,
        ended_at__gte=load_last_start_time(deployment),
    ).exclude(reason__in={*MACHINE_CAUSES, *ENDED_BY_PROVIDER, *WRITTEN_OFF})
    # A run does not count as failed if one of its replicas was evicted or lost its GPU.
    excused = deployment.instances.filter(Q(reason=Cause.GPU_FAILED) | Q(interruption__in=EVICTIONS))
    failed = failed.exclude(round__in=excused.values("round"))
    runs = failed.order_by().values("round").annotate(at=Min("ended_at")).order_by("at")
    return {
        service: tuple(runs.filter(name__in=names).values_list("at", flat=True))
        for service, names in facts.groups.items()
    }


def _load_desired_version(deployment: Deployment) -> tuple[Mapping[str, DesiredAllocation], Statement | None]:
    """Return the desired version and why it is unreadable, if so. Then the deployment can still fail or stop."""
    try:
        return load_scaled_allocations(deployment), None
    except ValueError as error:
        if not deployment.stopping and (deployment.running_at or deployment.status == Status.UPDATING):
            raise  # an empty version would retire the running instances
        return {}, UnreadableFile(str(error)[:1000])


def _build_instances(
    deployment: Deployment, rows: Sequence[Any], version: Mapping[str, DesiredAllocation], now: datetime
) -> Iterator[Instance]:
    columns = {row.node_id: row[len(COLUMNS) :] for row in rows}
    # `_build_machine` locks lost and offline nodes. Sorting gives all deployments one lock order, to avoid deadlocks.
    machines = {key: _build_machine(deployment, key, columns[key], now) for key in sorted(columns)}
    if evicting_nodes := {row.node_id for row in rows if row.evicted}:
        for key in Node.objects.filter(pk__in=evicting_nodes, onboarding=None).values_list("pk", flat=True):
            machines[key] = replace(machines[key], offboarded=True)
    if rows and rows[0].owner__kind in Identity.GUEST_KINDS:
        for key, pause in find_evicting_pauses(deployment, now).items():
            reason = pause.explain_eviction(machines[key].name, now)
            machines[key] = replace(machines[key], reclaimed=True, reclaim_reason=reason)
    for row in rows:
        contract_ends = row.contract__leave_at is not None and row.contract__leave_at <= now
        unreadable = row.version_id == deployment.version_id and not version
        wanted = None if unreadable else load_version_allocations(row.version_id).get(row.name)
        yield Instance(
            key=row.id,
            name=row.name,
            node=row.ensemble_node,
            machine=machines[row.node_id],
            round=row.round,
            hash=wanted.hash if wanted else "",
            level=row.level,
            awaited_to_end=row.awaited_to_end,
            redeploy=wanted is not None and wanted.redeploy,
            fenced=wanted is not None and wanted.fenced,
            current=row.current,
            spare=row.spare,
            blocked_by=tuple(row.blocked_by),
            blocked_reason=row.blocked_reason,
            notice=row.leave_reason,
            uncovered=row.contract__ends_at is not None and row.contract__ends_at <= now,
            # An instance cannot outlive its contract, so it must be free to move before that ends.
            bound_to_machine=wanted is not None and wanted.bound_to_machine and not contract_ends,
            evicted=bool(row.evicted),
            pause_reason=_load_desired_reason(row) if row.evicted else None,
            interruption=row.interruption and Interruption(row.interruption),
            resume=row.resume and Resume(row.resume),
            results_since=row.results_since or 0,
            checkpoint_problem=row.checkpoint_problem or "",
            has_checkpoint=bool(row.checkpoint),
            checkpoint_due=bool(row.checkpoint_due),
            desired=Desired(row.desired),
            desired_attempt=row.desired_attempt,
            leased=row.leased,
            generation=row.generation,
            status=AllocationStatus(row.status),
            attempt=row.attempt,
            begun=bool(row.execution_id),
            has_run=row.started_at is not None,
            prepared=row.prepared_at is not None,
            up_at=row.up_at,
            health=row.health,
            health_detail=row.health_detail,
            early_ends=row.early_ends,
            progress=row.progress,
            progress_kind=parse_progress_kind(row.progress_kind),
            cause=row.reason,
            detail=row.detail,
            exit_code=row.exit_code,
            give_back_reason=_load_give_back_reason(row),
        )


def _load_desired_reason(row: Any) -> Statement | None:
    return load_reason(row.desired_reason_code, row.desired_reason_fields, row.desired_reason)


def _load_give_back_reason(row: Any) -> Statement | None:
    if row.give_back_reason is None or row.reason not in GIVEN_BACK:
        return None
    return load_reason(row.give_back_reason["code"], row.give_back_reason["fields"], row.detail)


def _build_machine(deployment: Deployment, key: UUID, columns: Sequence[Any], now: datetime) -> MachineFacts:
    name, site, lost_at, left_at, drain_moves_services, drain_deadline, draining_at, hours = columns
    if site:
        return MachineFacts(id=key, name=name, site=site, offline_since=lost_at)
    if lost_at or left_at:
        # The lock keeps the node from coming back, and continuing its instances, while this step writes them off.
        locked = Node.objects.select_for_update(no_key=True).filter(pk=key)
        lost_at, left_at = locked.values_list("lost_at", "left_at").get()
    node = Node.objects.get(pk=key) if left_at else None
    # The leader never counts as offline, because it stops its own instances when it starts.
    offline = left_at is not None and key != get_leader_node().pk
    drain_expired = drain_deadline is not None and drain_deadline <= now
    outside_guest_hours = bool(hours) and not is_within_hours(hours, now)
    return MachineFacts(
        id=key,
        name=name,
        lost_at=lost_at,
        offline=offline,
        offline_since=left_at if offline else lost_at,
        given_up=node is not None and is_node_gone(node, now),
        removed=node is not None and node.removed_at is not None,
        moves_services=drain_moves_services and drain_deadline is None,
        draining=draining_at is not None,
        reclaimed=drain_expired or (outside_guest_hours and is_bound_to_hours(hours, deployment.owner.did)),
    )


def _is_unready(instance: Instance) -> bool:
    return instance.status is AllocationStatus.RUNNING and instance.health in UNREADY


def _has_problem(instance: Instance) -> bool:
    return (
        bool(instance.early_ends)
        or instance.health == HealthState.UNHEALTHY
        or instance.status is AllocationStatus.FAILED
    )


def _load_parts(deployment: Deployment, now: datetime) -> dict[str, PartFacts]:
    names = SiteNames()
    parts = {}
    rows = deployment.parts.annotate(has_ended_agreement=models.Part.select_has_ended_agreement())
    for row in rows.order_by("pk"):
        name, peer = names.name(row.site), names.find_peer(row.site)
        parts[row.site] = PartFacts(
            site=row.site,
            name=name,
            state=PartState(row.state),
            generation=row.generation,
            observed_generation=row.observed_generation,
            plan_generation=row.plan_generation,
            heard_at=row.heard_at,
            slack=row.slack,
            is_reachable=peer is not None and peer.state == "reachable",
            lost_at=row.lost_at,
            left_at=row.left_at,
            has_ended_agreement=row.has_ended_agreement,
            stop_asked_at=row.stop_asked_at,
            tries=row.tries,
            trouble=row.trouble,
            refusal=str(row.problem.get("detail", "")),
            refusal_lines=parse_refusal_reasons(row.problem, name),
            abandoned=_find_abandonment_reason(deployment, row, name, now),
        )
    return parts


def _find_abandonment_reason(
    deployment: Deployment, part: models.Part, name: str, now: datetime
) -> Statement | None:
    # Only a site that may have to be marked as lost is worth the queries.
    if part.lost_at is None and now - part.heard_at <= LOST_TIMEOUT:
        return None
    if part.site in get_site_context().parted:
        return SiteAgreementEnded(name)
    if part.problem.get("parted"):
        return SiteAgreementEnded(name, by_other_site=True)
    if part.lost_at is None:
        return None
    restarts = list_worker_restarts(deployment.orchestrator_id, part.heard_at, NUMBERS.restore_running_s, now)
    if restarts.exists():
        return SiteSilentTooLong(name, part.heard_at)
    return None


def _load_job(deployment: Deployment, now: datetime) -> JobFacts:
    row = models.Job.objects.get(pk=deployment.pk)
    parted = row.site in get_site_context().parted
    overdue = find_pause_reason((now - row.confirmed_at).total_seconds(), row.offline_limit_s, row.budget_s)
    return JobFacts(
        confirmed_at=row.confirmed_at,
        lease_s=row.lease_s,
        offline_limit_s=row.offline_limit_s,
        budget_s=row.budget_s,
        downtime_s=measure_downtime_s(row.confirmed_at, now) if overdue else 0.0,
        committed_until=row.committed_until,
        parted=SiteAgreementEnded(str(deployment.owner)) if parted else None,
    )


def load_predecessor_facts(deployment: Deployment) -> tuple[Predecessor, ...]:
    """Return the unfinished deployments that this deployment replaces."""
    if not deployment.predecessors:
        return ()
    rows = Deployment.objects.filter(EXPECTED_TO_RUN, pk__in=deployment.predecessors).order_by("created_at")
    return tuple(
        Predecessor(id=key, name=name, stopping=desired == Desired.STOP and not paused_at)
        for key, name, desired, paused_at in rows.values_list(
            "pk", "name", "desired", Coalesce("asleep_at", "off_hours_at")
        )
    )


def _add_round_facts(deployment: Deployment, facts: DeploymentFacts) -> DeploymentFacts:
    """Return the facts with the time of the last bid request, and whether its round is open."""
    requests = deployment.bid_requests.order_by("-pk")  # not by time: a clock may be set back
    last = requests.values_list("created_at", "round", "decided", "standby").first()
    if last is None:
        return facts
    asked_at, number, decided, sought = last
    bidding = facts.bidding
    if bidding is None and number == deployment.attempt and not decided:
        bidding = RoundOpen()
    return replace(facts, asked_at=asked_at, sought=sought, bidding=bidding)
