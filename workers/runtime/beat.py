"""The scheduler of Celery's beat: under a lease, it sends the periodic tasks that have something to look after.

django-celery-beat is not used. With this schedule its scheduler made 28 queries a second and took twice the processor
time of Celery's own, every process took 7 MB more, and its admin lets people run any task.

Beat asks the database at each look what the sweeps have to look after, so nobody has to tell it of a new row. A
condition may be wider than its sweep's own query, but never narrower.
"""

import functools
import gc
import json
import logging
import math
import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Final
from uuid import UUID

from celery import beat
from celery.signals import beat_embedded_init, beat_init
from django.db import Error as DatabaseFault
from django.db import close_old_connections, connections
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now
from django.utils import timezone
from redis import RedisError

from capabilities.anchor.rules.anchors import AnchorScope
from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor, AuditEntry
from deployments.models import (
    Allocation,
    Array,
    DatasetVersion,
    Deployment,
    DeploymentEvent,
    HookCall,
    Job,
    Part,
    Router,
    Schedule,
    ScheduleRun,
    Transfer,
)
from deployments.remote.services.parts import SETTLED
from deployments.rules import states
from node.broker import create_redis_client
from node.firewall.rules.standing import State as FirewallState
from node.hosts.rules import read_boot_clock_s
from node.hosts.selectors import get_leader_node
from node.models import Delivery, Node, Notice, Outgoing
from node.periodic.lease import BeatLease
from node.profile.rules.preferences import INTERRUPTIBLE
from node.wake import parse_queue_node_id
from node.workers.selectors import NODE_LOST_TIMEOUT
from workers.runtime.periodic import (
    PAUSE_HEADER,
    SENT_HEADER,
    build_schedule_entries,
    compute_rest_interval,
    compute_stagger_s,
    get_entry_interval,
    get_entry_name,
    get_entry_queue,
    load_last_runs,
    sync_periodic_rows,
)
from workers.runtime.schedule import SUBJECTS, Subject

logger = logging.getLogger(__name__)
# The header of a message that holds the name of its entry.
ENTRY_HEADER: Final = "dms_periodic"
# Says whether a message in the queue has a text. It runs in Redis, so that a long queue does not travel.
IN_QUEUE: Final = """
for _, message in ipairs(redis.call("LRANGE", KEYS[1], 0, -1)) do
    if string.find(message, ARGV[1], 1, true) then return 1 end
end
return 0
"""

# A deployment counts for so long after its last event. It may have begun and ended between two looks.
AFTERMATH: Final = timedelta(seconds=15)
LIVE_STATUSES: Final = frozenset(states.AllocationStatus) - states.ALLOCATION_TERMINAL


@dataclass(frozen=True, slots=True)
class PresentSubjects:
    """The subjects of the whole site, and those of each node whose worker runs, the oldest node first."""

    site: set[Subject] = field(default_factory=set)
    nodes: dict[UUID, set[Subject]] = field(default_factory=dict)


class Scheduler(beat.Scheduler):
    """Sends `beat_schedule`. Every `beat_look_s` it renews its lease, and looks at the nodes and their work.

    An entry that is sent without a subject rests afterwards. It stays due, so the first look that finds one sends it.

    It counts on the boot clock, which nobody sets back, and which runs during a suspend. An overdue entry is sent once.
    No message expires, because a busy worker would then run nothing. Instead an entry has at most one in its queue.
    """

    # The process id of the worker that runs this beat (`worker --beat`).
    worker = 0

    def __init__(self, *args: Any, **options: Any) -> None:
        self._broker = create_redis_client(NUMBERS.beat_look_s)
        self._lease = BeatLease(self._broker)
        self._in_queue = self._broker.register_script(IN_QUEUE)
        self._state = ""
        self._refresh_at = self._leased_until = 0.0
        self._due: dict[str, float] = {}
        self._resting_until: dict[str, float] = {}
        self._subjects = PresentSubjects()
        self._nodes: list[UUID] | None = None
        self._rows_synced = False
        super().__init__(*args, **options)

    def setup_schedule(self) -> None:
        """Do nothing: the schedule depends on the nodes, and the first look reads them."""

    def tick(self, *_: Any, **__: Any) -> float:
        """Send what is due, and return the seconds until the next tick."""
        if self.worker not in (0, os.getppid()):
            raise SystemExit  # the worker was killed
        now = read_boot_clock_s()
        if now >= self._refresh_at:
            self._refresh_at = now + NUMBERS.beat_look_s
            self._leased_until = now + NUMBERS.beat_lease_s if self._refresh_lease_and_nodes(now) else 0.0
        next_at = self._refresh_at
        for name, due in self._due.items():
            if due <= now and name not in self._resting_until and self._send(self.schedule[name]):
                due = self._due[name] = now + _compute_delay_s(self.schedule[name])
            if due > now:
                next_at = min(next_at, due)
        return min(self.max_interval or math.inf, max(0.0, next_at - read_boot_clock_s()))

    def close(self) -> None:
        """Give up the lease."""
        if self._leased_until:
            self._leased_until = 0.0
            self._lease.release()
        super().close()

    def _refresh_lease_and_nodes(self, now: float) -> bool:
        """Return whether this beat may send."""
        try:
            if not self._lease.acquire():
                self._nodes, self._due, self._resting_until = None, {}, {}
                self._log_state("stands by: another one has the lease")
                return False
            close_old_connections()
            self._subjects = load_subjects()
            self._sync_node_entries(now)
            self._wake_entries(now)
        except RedisError as error:
            # Wake-ups are being lost, so every sweep is due when the broker is back.
            self._due |= {name: now for name in self._due if get_entry_interval(self.schedule[name])}
            self._resting_until.clear()
            self._log_state("waits for the broker", error)
            return False
        except DatabaseFault as error:
            self._log_state("waits for the database", error)
            return False
        self._log_state("sends the periodic tasks")
        return True

    def _log_state(self, state: str, error: Exception | None = None) -> None:
        if state != self._state and error:
            logger.warning("beat %s: %s", state, error)
        elif state != self._state:
            logger.info("beat %s", state)
        self._state = state

    def _sync_node_entries(self, now: float) -> None:
        """Give each living node its entries, and take those of the others away."""
        nodes = list(self._subjects.nodes)
        if nodes != self._nodes:
            entries = build_schedule_entries(self.app, nodes)
            for name, at in load_last_runs(entries).items():
                entries[name].last_run_at = min(at, timezone.now())
            # A task without a last run waits for its interval: the worker that starts has sent it.
            self._due = {
                name: self._due.get(name)
                or now + compute_stagger_s(position) + (0 if entry.is_due()[0] else _compute_delay_s(entry))
                for position, (name, entry) in enumerate(entries.items())
            }
            self.schedule, self._nodes, self._rows_synced = entries, nodes, False
        if not self._rows_synced:
            with suppress(DatabaseFault):  # a full disk must not stop the sweeps
                sync_periodic_rows(self.schedule.values())
                self._rows_synced = True

    def _wake_entries(self, now: float) -> None:
        """End each rest whose entry has a subject, or that would be over before the next look."""
        self._resting_until = {
            name: until
            for name, until in self._resting_until.items()
            if until >= now + NUMBERS.beat_look_s
            and name in self.schedule
            and self._may_rest(self.schedule[name])
        }

    def _may_rest(self, entry: beat.ScheduleEntry) -> bool:
        subjects = SUBJECTS.get(get_entry_name(entry))
        node = parse_queue_node_id(get_entry_queue(entry))
        return subjects is not None and subjects.isdisjoint(
            self._subjects.nodes[node] if node else self._subjects.site
        )

    def _send(self, entry: beat.ScheduleEntry) -> bool:
        """Send an entry unless its last message still waits. Return False without the lease or the broker."""
        if read_boot_clock_s() >= self._leased_until:
            return False
        rest_s = compute_rest_interval(entry) if self._may_rest(entry) else 0.0
        try:
            if not self._is_queued(entry):
                entry.options = {
                    **(entry.options or {}),
                    "headers": {
                        ENTRY_HEADER: entry.name,
                        SENT_HEADER: timezone.now().timestamp(),
                        PAUSE_HEADER: rest_s or get_entry_interval(entry),
                    },
                }
                # Celery's own line, which only `--loglevel` shows.
                self.logger.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
                self.apply_async(entry, advance=False)
                if rest_s:
                    self._resting_until[str(entry.name)] = read_boot_clock_s() + rest_s
        except (RedisError, beat.SchedulingError) as error:
            self._leased_until = 0.0
            self._log_state("waits for the broker", error)
            return False
        entry.last_run_at = timezone.now()
        return True

    def _is_queued(self, entry: beat.ScheduleEntry) -> bool:
        """Say whether a message of the entry is still in its queue. The queue tells, so a lost one blocks nothing."""
        return bool(self._in_queue(keys=[get_entry_queue(entry)], args=[json.dumps(entry.name)]))


def _compute_delay_s(entry: beat.ScheduleEntry) -> float:
    """Return the time until the entry is due, rounded up: a calendar's entry must not be sent too early."""
    return math.ceil(float(entry.is_due()[1]) * 10) / 10


@beat_init.connect
def refuse_other_scheduler(sender: beat.Service, **_: Any) -> None:
    """End a beat that would send without the lease, and nothing to the nodes."""
    if not isinstance(sender.scheduler, Scheduler):
        raise SystemExit("only the site's own scheduler knows its nodes; leave out --scheduler")


@beat_embedded_init.connect
def leave_worker(sender: beat.Service, **_: Any) -> None:
    """Drop what the fork has of its worker, before it opens anything.

    Celery has closed all inherited files. An object that still has the number of one would later write to, or close,
    another file with that number.
    """
    connections.close_all()
    gc.collect()
    if isinstance(sender.scheduler, Scheduler):
        sender.scheduler.worker = os.getppid()


def load_subjects() -> PresentSubjects:
    """Return the subjects that exist now. At rest that takes one query, for any number of nodes."""
    present = PresentSubjects()
    for row in _build_query().all():
        subjects = {subject for subject in Subject if row.get(subject.name)}
        if row["last_seen_at"] and not row["left_at"] and not row["lost_at"]:
            subjects.update(_iter_state_subjects(row))
            present.nodes[row["pk"]] = subjects
        present.site.update(subjects)
    if present.site & {Subject.DEPLOYMENTS, Subject.REMOTE_WORK}:
        present.nodes.get(get_leader_node().pk, set()).add(Subject.ORCHESTRATION)
    return present


def _iter_state_subjects(node: Mapping[str, Any]) -> Iterator[Subject]:
    if timezone.now() - node["last_seen_at"] > NODE_LOST_TIMEOUT / 2:
        yield Subject.SILENT_NODE
    if node["draining_at"] and not node["drained_at"]:
        yield Subject.DRAIN
    if any(state.get("lost_at") for state in (node["executors"] or {}).values()):
        yield Subject.LOST_EXECUTOR
    if node["firewall"].get("state") not in (FirewallState.HOLDS, FirewallState.OFF):
        yield Subject.UNPROVED_FIREWALL
    if node["preferences"].get(INTERRUPTIBLE):
        yield Subject.INTERRUPTIBLE_OFFER


@functools.cache
def _build_query() -> QuerySet[Node, dict[str, Any]]:
    """Return a row for each node, with a column for each subject that is a row in another table."""
    settled_version = Q(state=DatasetVersion.State.READY) | Q(state=DatasetVersion.State.FAILED, digest="")
    conditions = {
        Subject.DEPLOYMENTS: (
            Exists(Deployment.objects.filter(status__in=states.UNFINISHED))
            | Exists(DeploymentEvent.objects.filter(at__gt=Now() - AFTERMATH))
        ),
        Subject.REMOTE_WORK: Exists(Part.objects.exclude(SETTLED)) | Exists(Job.objects.filter(over=False)),
        Subject.ARRAYS: Exists(Array.objects.filter(state=states.ArrayState.RUNNING)),
        Subject.SCHEDULES: (
            Exists(Schedule.objects.filter(paused=False))
            | Exists(ScheduleRun.objects.filter(state=states.RunState.WAITING))
        ),
        Subject.HOOK_CALLS: Exists(HookCall.objects.filter(due_at__isnull=False)),
        Subject.TRANSFERS: (
            Exists(Transfer.objects.filter(Q(state__in=states.TRANSFER_OPEN) | ~Q(deployment_key="")))
            | Exists(DatasetVersion.objects.exclude(settled_version))
        ),
        Subject.UNSEALED_AUDIT: Exists(AuditEntry.objects.filter(seal=None)),
        Subject.NEWS: Exists(DeploymentEvent.objects.filter(untold=True)),
        Subject.NOTICES: (
            Exists(Notice.objects.filter(routed=False))
            | Exists(Delivery.objects.filter(state=Delivery.State.WAITING))
        ),
        Subject.OUTGOING: Exists(Outgoing.objects.filter(state=Outgoing.State.WAITING)),
        Subject.SHARED_POOL: Exists(Anchor.objects.filter(scope=AnchorScope.POOL)),
        Subject.ALLOCATIONS: Exists(Allocation.objects.filter(node=OuterRef("pk"), status__in=LIVE_STATUSES)),
        Subject.ROUTERS: Exists(Router.objects.filter(node=OuterRef("pk"))),
    }
    times = ("last_seen_at", "left_at", "lost_at", "draining_at", "drained_at")
    columns = {subject.name: condition for subject, condition in conditions.items()}
    rows: QuerySet[Node, dict[str, Any]] = Node.objects.order_by("created_at", "pk").values(
        "pk", "executors", "firewall", "preferences", *times, **columns
    )
    return rows
