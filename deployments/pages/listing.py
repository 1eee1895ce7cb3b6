"""The list of deployments for its page: filters, sorts, pages and counts them in a constant number of queries."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django.core.paginator import Page, Paginator
from django.db.models import Count, F, Q, QuerySet

from capabilities.models import Identity
from capabilities.paging import KeyPaginator
from capabilities.services import can_see_all_deployments
from deployments.addresses.rules import SLEEPING
from deployments.addresses.selectors import Publication, group_publications
from deployments.arrays.pages.lines import (
    ARRAY_DISPLAY_STATE,
    ArrayLine,
    count_arrays_by_state,
    list_array_lines,
)
from deployments.arrays.selectors import arrays_visible_to
from deployments.chains.visibility import reveal_predecessors
from deployments.jobs.selectors import JobProgress, load_job_progress
from deployments.models import ASLEEP, Allocation, Array, Deployment, Part
from deployments.queue.services.queue import compute_queue_ranks
from deployments.rules.outcomes import Outcome
from deployments.selectors import build_id_prefix_filter, list_deployments, sum_needed_resources
from node.machines.rules.resources import Resources
from node.pages.rules.states import FAILURES_SHOWN_APART, NOT_ANSWERING
from node.pages.storage_lists import PAGE_ROWS, SEARCH_MAX
from node.peers.selectors.names import SiteNames

PLACES_SHOWN = 3
COLUMNS_READ = (
    *("name", "status", "outcome", "reason", "desired", "demand", "site", "orchestrator_id"),
    *("created_at", "queued_at", "awaits", "waits_for_machine", "asleep_at", "off_hours_at", "running_at"),
    *("reason_code", "reason_fields", "only_tasks", "team_id", "team_level", "owner__name", "owner__did"),
)
FILTER_PARAMETERS = ("q", "status", "owner", "site")
# The filter by orchestrator: deployments that other sites orchestrate are jobs here.
ORIGINS = {"here": "From this site", "jobs": "From other sites"}
# The columns of the table, each with the order that it sorts by, if any.
COLUMNS = (
    ("name", "Name"),
    ("status", "State"),
    ("", "Machine"),
    ("owner", "Owner"),
    ("", "Size"),
    ("created", "Created"),
)
SORTS = {"created": "created_at", "name": "name", "status": "status", "owner": "owner__name"}
DEFAULT_SORT = "-created"
# People see this state for a deployment that waits for free resources, for other work, or for its machine.
QUEUED = "queued"
WAITS_FOR_MACHINE = Q(
    status__in=(Deployment.Status.RUNNING, Deployment.Status.UPDATING), waits_for_machine=True
)
# The status Completed covers several outcomes. People see these instead of it.
ENDS = (Outcome.STOPPED, Outcome.CANCELLED, Outcome.UNCONFIRMED)
# The same for the status Failed, with the condition for each.
ENDED_BY_OTHERS = {
    state: Q(
        status=Deployment.Status.FAILED,
        reason_code__in=[code for code, shown in FAILURES_SHOWN_APART.items() if shown == state],
    )
    for state in FAILURES_SHOWN_APART.values()
}
SHOWN_APART: dict[str, tuple[str, ...]] = {
    Deployment.Status.PREPARING: (QUEUED,),
    Deployment.Status.RUNNING: (NOT_ANSWERING,),
    Deployment.Status.UPDATING: (QUEUED,),
    Deployment.Status.COMPLETED: ENDS,
    Deployment.Status.FAILED: tuple(ENDED_BY_OTHERS),
}
# People see one state for these two, so the list counts and filters both as the first.
FINDING = (Deployment.Status.PREPARING, Deployment.Status.COMMITTING)
SHOWN_STATES = (QUEUED, *Deployment.Status, NOT_ANSWERING, SLEEPING, *ENDS, *ENDED_BY_OTHERS)


@dataclass(frozen=True, slots=True)
class DeploymentRow:
    """One deployment in the list, with the numbers and places of its allocations."""

    deployment: Deployment
    allocations: int
    running: int
    completed: int
    places: tuple[str, ...] = ()
    # Those of the places that belong to other sites.
    elsewhere: frozenset[str] = frozenset()
    job_of: str = ""
    queue: tuple[int, int] | None = None
    lost: int = 0
    # The resources that it needs until it ends.
    needed: Resources | None = None
    public: Sequence[Publication] = ()

    @property
    def shown(self) -> str:
        """The stored name of the state that people see."""
        return derive_listed_state(self.deployment, queued=bool(self.queue), lost=bool(self.lost))

    @property
    def detail(self) -> str:
        """The progress beside the state while its allocations start."""
        if self.shown == Deployment.Status.PROVISIONING and self.allocations > 1:
            return f"{self.running} of {self.allocations}"
        return ""

    @property
    def first_places(self) -> tuple[str, ...]:
        """The places that a row has room for."""
        return self.places[:PLACES_SHOWN]

    @property
    def more_places(self) -> str:
        """The words for the places that a row has no room for."""
        return f" and {len(self.places) - PLACES_SHOWN} more" if len(self.places) > PLACES_SHOWN else ""

    @property
    def partly_running(self) -> bool:
        """Whether the deployment runs while some of its allocations neither run nor have finished."""
        return self.deployment.launched and self.running + self.completed < self.allocations

    @property
    def progress(self) -> str:
        """How many of its allocations run, or have finished once it has ended."""
        if self.deployment.status == Deployment.Status.COMPLETED and not self.deployment.sleeping:
            return f"{self.completed} of {self.allocations} finished"
        if not self.lost:
            return f"{self.running} of {self.allocations} running"
        # Work goes on while its site is out of contact.
        if not self.running:
            return "may still be running"
        return f"{self.running} of {self.allocations} running, {self.lost} out of contact"

    @property
    def where(self) -> str:
        """Where the deployment runs, and how many of its allocations do."""
        if self.queue:
            return f"place {self.queue[0]} of {self.queue[1]} in the queue"
        if not self.allocations:
            return "not placed"
        return f"{', '.join(self.first_places)}{self.more_places} · {self.progress}"


@dataclass(frozen=True, slots=True)
class DeploymentListing:
    """One page of the list, with its filters and sort order."""

    rows: Sequence[DeploymentRow | ArrayLine]
    page: Page[Any]
    totals: dict[str, int]
    search: str
    status: str
    owner: str
    site: str
    sort: str

    @property
    def filtered(self) -> bool:
        """Whether a filter may hide rows."""
        return bool(self.search or self.status or self.owner or self.site)

    @property
    def total(self) -> int:
        """The number of deployments in any state that the other filters let through."""
        return sum(self.totals.values())


def derive_listed_state(deployment: Deployment, *, queued: bool, lost: bool) -> str:
    """Return the state of a deployment in a list. `lost`: a site that runs a part of it does not answer."""
    if deployment.waits_for_machine:
        return deployment.shown
    if queued:
        return QUEUED
    return NOT_ANSWERING if lost and deployment.launched else deployment.shown


def load_lost_parts(keys: Iterable[str]) -> set[tuple[str, str]]:
    """Return the deployment and the site of each lost part of these deployments."""
    return set(
        Part.objects.filter(deployment__in=keys).exclude(lost_at=None).values_list("deployment_id", "site")
    )


def get_origin_choices(identity: Identity) -> Mapping[str, str]:
    """Return the choices of the filter by site. Only people who see all deployments see jobs of other sites."""
    return ORIGINS if can_see_all_deployments(identity) else {}


def build_deployment_rows(deployments: list[Deployment]) -> list[DeploymentRow]:
    """Return the rows for `deployments`, with one query for all their allocations."""
    keys = [deployment.pk for deployment in deployments]
    counts: dict[str, dict[str, int]] = {}
    queue = compute_queue_ranks(deployments)
    places: dict[str, set[str]] = {}
    elsewhere: dict[str, set[str]] = {}
    names = SiteNames()
    public = group_publications(keys)
    grouped = (
        Allocation.objects.filter(deployment__in=keys, current=True)
        .order_by()
        .values("deployment_id", "node__name", "node__site", "status")
        .annotate(count=Count("pk"))
    )
    lost_parts = load_lost_parts([line["deployment_id"] for line in grouped if line["node__site"]])
    for line in grouped:
        if line["status"] == "running" and (line["deployment_id"], line["node__site"]) in lost_parts:
            line["status"] = "lost"
        status_counts = counts.setdefault(line["deployment_id"], {})
        status_counts[line["status"]] = status_counts.get(line["status"], 0) + line["count"]
        place = _format_place(line["node__name"], names.name(line["node__site"]))
        places.setdefault(line["deployment_id"], set()).add(place)
        if line["node__site"]:
            elsewhere.setdefault(line["deployment_id"], set()).add(place)
    return [
        DeploymentRow(
            deployment,
            allocations=sum(counts.get(deployment.pk, {}).values()),
            running=counts.get(deployment.pk, {}).get("running", 0),
            completed=counts.get(deployment.pk, {}).get("completed", 0),
            places=tuple(sorted(places.get(deployment.pk, ()))),
            elsewhere=frozenset(elsewhere.get(deployment.pk, ())),
            job_of=names.name(deployment.site),
            queue=queue.get(deployment.pk),
            lost=counts.get(deployment.pk, {}).get("lost", 0),
            needed=sum_needed_resources(deployment),
            public=public.get(deployment.pk, ()),
        )
        for deployment in deployments
    ]


def load_row_progress(
    identity: Identity, rows: Iterable[DeploymentRow | ArrayLine]
) -> dict[str, JobProgress]:
    """Return the progress of the listed jobs by their id, except for those that have finished."""
    deployments = (row.deployment for row in rows if isinstance(row, DeploymentRow))
    return load_job_progress(
        identity, (deployment for deployment in deployments if deployment.outcome != Outcome.COMPLETED)
    )


def _format_place(node: str, site: str) -> str:
    """Return the node of an allocation, with its site if that is another one and has a different name."""
    return node if site in ("", node) else f"{node} of {site}"


def select_list_columns(rows: QuerySet[Deployment]) -> QuerySet[Deployment]:
    """Read only the columns that a `DeploymentRow` and its template need."""
    return rows.select_related("owner").only(*COLUMNS_READ)


def _build_waiting_filter() -> Q:
    return Q(Q(queued_at__isnull=False) | Q(awaits=True), status=Deployment.Status.PREPARING)


def _build_sleeping_filter() -> Q:
    return _build_indexed_filter(ASLEEP) & Q(outcome=Outcome.STOPPED)


def _build_indexed_filter(condition: Q) -> Q:
    # A subquery uses the index of its condition. Beside the list's own conditions, it would read every listed row.
    return Q(pk__in=Deployment.objects.filter(condition).order_by().values("pk"))


def _build_ended_filter() -> Q:
    return Q(status=Deployment.Status.COMPLETED, outcome__in=ENDS)


def count_deployments_by_state(rows: QuerySet[Deployment], arrays: Mapping[str, int]) -> dict[str, int]:
    """Return the number of deployments in each state that people see, in the order of a deployment's life.

    `arrays` has the same numbers for arrays, each of which counts as one deployment.
    """
    # An index has the rows in the order of their status. Grouping by anything else would sort all of them.
    ends: dict[str, Count] = {end: Count("status", filter=Q(outcome=end)) for end in ENDS}
    ends |= {
        state: Count("pk", filter=_build_indexed_filter(condition))
        for state, condition in ENDED_BY_OTHERS.items()
    }
    queued = Q(status=Deployment.Status.PREPARING, queued_at__isnull=False)
    waiting = Count("pk", filter=queued | _build_indexed_filter(WAITS_FOR_MACHINE))
    lines: Iterable[Any] = (
        rows.order_by().values("status").annotate(count=Count("*"), **{QUEUED: waiting}, **ends)
    )
    totals = Counter(arrays)
    for line in lines:
        if line["status"] == Deployment.Status.PREPARING and line["count"] > line[QUEUED]:
            line[QUEUED] = rows.filter(
                _build_waiting_filter()
            ).count()  # no index says which wait for other work
        line[NOT_ANSWERING] = line[QUEUED]
        apart = {word: line[word] for word in SHOWN_APART.get(line["status"], ())}
        status = FINDING[0] if line["status"] in FINDING else line["status"]
        totals.update({status: line["count"] - sum(apart.values()), **apart})
    if totals[Outcome.STOPPED]:
        totals[SLEEPING] = rows.filter(_build_sleeping_filter()).count()
        totals[Outcome.STOPPED] -= totals[SLEEPING]
    return {str(name): totals[name] for name in SHOWN_STATES if totals[name]}


def load_deployment_listing(identity: Identity, query: Mapping[str, str]) -> DeploymentListing:
    """Return the page that the parameters in `query` describe: q, status, owner, site, sort, page."""
    search, status, owner, site = (query.get(key, "").strip()[:SEARCH_MAX] for key in FILTER_PARAMETERS)
    sort = query.get("sort", "") or DEFAULT_SORT
    field = SORTS.get(sort.lstrip("-")) or SORTS[DEFAULT_SORT.lstrip("-")]
    conditions = Q(name__icontains=search) | build_id_prefix_filter(search.lower()) if search else Q()
    if owner:
        conditions &= Q(owner__in=Identity.objects.filter(Q(name__icontains=owner) | Q(did=owner)))
    rows, arrays = (
        list_deployments(identity).filter(conditions),
        arrays_visible_to(identity).filter(conditions),
    )
    if site == "here":
        rows = rows.filter(site="")
    elif site in ORIGINS:
        rows, arrays = rows.exclude(site=""), arrays.none()
    array_counts = count_arrays_by_state(arrays)
    totals = count_deployments_by_state(rows, array_counts)
    if status == QUEUED:
        rows = rows.filter(_build_indexed_filter(_build_waiting_filter() | WAITS_FOR_MACHINE))
        rows = rows.exclude(status=Deployment.Status.RUNNING)
    elif status == NOT_ANSWERING:
        rows = rows.filter(WAITS_FOR_MACHINE, status=Deployment.Status.RUNNING)
    elif status in ENDED_BY_OTHERS:
        rows = rows.filter(_build_indexed_filter(ENDED_BY_OTHERS[status]))
    elif status == Deployment.Status.FAILED:
        rows = rows.filter(status=status).exclude(
            _build_indexed_filter(Q(reason_code__in=list(FAILURES_SHOWN_APART)))
        )
    elif status == SLEEPING:
        rows = rows.filter(_build_sleeping_filter())
    elif status in ENDS:
        rows = rows.filter(status=Deployment.Status.COMPLETED, outcome=status).exclude(
            _build_sleeping_filter()
        )
    elif status in FINDING:
        status = str(FINDING[0])
        rows = rows.filter(status__in=FINDING).exclude(_build_waiting_filter())
    elif status in SHOWN_STATES:
        rows = rows.filter(status=status).exclude(_build_ended_filter() | WAITS_FOR_MACHINE)
    if status in SHOWN_STATES:
        arrays = arrays.alias(shown=ARRAY_DISPLAY_STATE).filter(shown=status)
    mixed = status in array_counts if status in SHOWN_STATES else bool(array_counts)
    sign = "-" if sort.startswith("-") else ""
    pages: Paginator[Any] = (
        Paginator(_select_merged_sort_keys(rows, arrays, field).order_by(f"{sign}key", "-id"), PAGE_ROWS)
        if mixed
        else KeyPaginator(select_list_columns(rows).order_by(f"{sign}{field}", "-id"), PAGE_ROWS)
    )
    # The totals contain the number of rows already, so the paginator need not count them.
    pages.count = totals.get(status, 0) if status in SHOWN_STATES else sum(totals.values())
    page = pages.get_page(query.get("page", "1"))
    shown = _load_mixed_rows([key for _, key in page]) if mixed else build_deployment_rows(list(page))
    reveal_predecessors(
        identity, (row.array if isinstance(row, ArrayLine) else row.deployment for row in shown)
    )
    return DeploymentListing(shown, page, totals, search, status, owner, site, sort)


def _select_merged_sort_keys(
    rows: QuerySet[Deployment], arrays: QuerySet[Array], field: str
) -> QuerySet[Any]:
    """Return the value of `field` and the id of each. A database merges two indexes for that, and reads no row."""
    of_arrays = (
        arrays.order_by()
        .annotate(key=ARRAY_DISPLAY_STATE if field == "status" else F(field))
        .values_list("key", "id")
    )
    return rows.order_by().annotate(key=F(field)).values_list("key", "id").union(of_arrays, all=True)


def _load_mixed_rows(keys: list[str]) -> list[DeploymentRow | ArrayLine]:
    """Return the lines of the deployments and arrays with these ids, in their order."""
    by_id: dict[str, DeploymentRow | ArrayLine] = {
        row.deployment.pk: row
        for row in build_deployment_rows(list(select_list_columns(Deployment.objects.filter(pk__in=keys))))
    }
    by_id |= {
        line.array.pk: line for line in list_array_lines(Array.objects.defer("ensemble").filter(pk__in=keys))
    }
    return [by_id[key] for key in keys if key in by_id]
