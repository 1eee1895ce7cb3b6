"""The data for the pages of one deployment, read in a constant number of queries."""

import posixpath
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property

from django.db.models import F, Q, QuerySet
from django.db.models.fields.json import KT
from django.utils import timezone

from capabilities.models import Identity
from deployments.addresses.probes import PROBES
from deployments.addresses.routes import resolve_service_name
from deployments.allocations.rules.health import is_ready_for_dependents
from deployments.chains.visibility import reveal_predecessors
from deployments.costs.services.prices import sum_hourly_price
from deployments.ensemble.problems import Problem
from deployments.formats.manifest import Manifest
from deployments.jobs.rules.timeline_text import describe_job_events, drop_repeated_events
from deployments.manifest import build_deployment_manifest
from deployments.models import Allocation, Bid, Deployment, DeploymentEvent, Update
from deployments.pages.rules import LaunchStep, TimelineLine, build_launch_steps, build_timeline
from deployments.pages.sites import (
    BidRoundPage,
    CommittedResources,
    EnsembleDiagram,
    JobOrigin,
    PartLine,
    build_ensemble_diagram,
    find_job_origin,
    list_committed_resources,
    list_part_lines,
    load_bid_round_page,
)
from deployments.queue.services.queue import QueuePosition, compute_queue_positions
from deployments.results.checkpoints import filter_jobs_starting_empty, list_jobs_starting_empty
from deployments.results.copies import find_offline_results
from deployments.results.retention import describe_unfetched_results
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.rules.failures import may_fail_for_rights
from deployments.secrets.generated import GeneratedSecretRow, GeneratedSecrets
from deployments.selectors import list_placement_warnings
from deployments.statements.failures import EndedWithAgreement, ServiceFailed, StoppedByLender
from deployments.statements.lists import split_reasons
from deployments.updates.pages.progress import (
    MoveProgress,
    UpdateProgress,
    find_move_progress,
    find_update_progress,
)
from deployments.versions.selectors import (
    find_readable_ensemble,
    load_sleep_timeout_s,
    load_version_allocations,
)
from deployments.vms.lost_disks import loses_disks_on_stop
from node.machines.services.disk_usage import build_kept_size_expression
from node.models import KeptContainer
from node.pages.rules.formats import format_count, format_time_span
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import HourlyTotal

ALLOCATIONS_SHOWN = 200
REPLACED_SHOWN = 50
EVENTS_SHOWN = 200

LAUNCH = (states.PREPARING, states.COMMITTING, states.PROVISIONING)


@dataclass(frozen=True, slots=True)
class WebPage:
    """A port of a service that people can open in a browser, with a copy that has it."""

    allocation: Allocation
    service: str
    port: int

    @property
    def route(self) -> str:
        """The name of the service in the addresses that open and publish the port."""
        return f"{self.allocation.ensemble_node}.{self.service}"


class DeploymentPage:
    """The data on the pages of one deployment. A page reads only the parts that it shows.

    `query` is the query: `event` limits the timeline to one kind, and the rest selects the bids, as in
    `load_bid_round_page`.
    """

    def __init__(
        self, deployment: Deployment, viewer: Identity, query: Mapping[str, str] | None = None
    ) -> None:
        reveal_predecessors(viewer, [deployment])
        self.deployment = deployment
        self._viewer = viewer
        self._query = query or {}
        self.kind = self._query.get("event", "")
        self._names = SiteNames()

    @cached_property
    def generated_secrets(self) -> list[GeneratedSecretRow]:
        """The generated secrets of its containers, without their values."""
        return GeneratedSecrets(self.deployment).list_rows()

    @cached_property
    def allocations(self) -> list[Allocation]:
        """The first instances that serve."""
        return list(
            _annotate_for_table(
                self.deployment.allocations.annotate(kept_bytes=build_kept_size_expression())
            )[:ALLOCATIONS_SHOWN]
        )

    @cached_property
    def allocations_total(self) -> int:
        """The number of all instances that serve."""
        shown = len(self.allocations)
        return shown if shown < ALLOCATIONS_SHOWN else self.deployment.allocations.count()

    @cached_property
    def _noncurrent_instances(self) -> list[Allocation]:
        rows = _annotate_for_table(self.deployment.instances.filter(current=False))
        rows = rows.alias(retired=Q(desired=states.Desired.RETIRE)).order_by("retired", "-round", "pk")
        return list(rows[:REPLACED_SHOWN])

    @property
    def replaced(self) -> list[Allocation]:
        """The newest instances that were replaced."""
        return [row for row in self._noncurrent_instances if row.desired == states.Desired.RETIRE]

    @property
    def successors(self) -> list[Allocation]:
        """The instances that wait to take over."""
        return [row for row in self._noncurrent_instances if row.desired != states.Desired.RETIRE]

    @cached_property
    def reachable(self) -> list[Allocation]:
        """The instances that run on a machine that answers."""
        return [a for a in self.allocations if a.standing == "running" and a.node.site not in self.lost_sites]

    @property
    def with_files(self) -> list[Allocation]:
        """The instances whose files a page can show: containers that run, and those with results on this site."""
        running = {a.pk for a in self.reachable if a.abilities.reaches_inside}
        return [
            a
            for a in self.allocations
            if a.pk in running or (a.ended_at and a.pk in self.results) or find_offline_results(a)
        ]

    @cached_property
    def web_pages(self) -> list[WebPage]:
        """The ports that people can open in a browser, each once for its service.

        A service that depends on others is their front, and comes first.
        """
        asleep = self.deployment.asleep_at is not None
        ports = PROBES.list_http_ports(self.allocations, asleep=asleep)
        pages: dict[tuple[str, int], WebPage] = {}
        for a in sorted(self.allocations if asleep else self.reachable, key=lambda row: -row.level):
            for port in ports.get(a.pk, ()):
                pages.setdefault((resolve_service_name(a), port), WebPage(a, resolve_service_name(a), port))
        return list(pages.values())

    @cached_property
    def events(self) -> list[DeploymentEvent]:
        """The newest events, the oldest of them first."""
        events = list(self.deployment.events.order_by("-at", "-id")[:EVENTS_SHOWN])[::-1]
        reveal_predecessors(self._viewer, events)
        return events

    @cached_property
    def events_total(self) -> int:
        """The number of all events."""
        return len(self.events) if len(self.events) < EVENTS_SHOWN else self.deployment.events.count()

    @cached_property
    def timeline(self) -> list[TimelineLine]:
        """The lines of the events of the kind that was asked for."""
        sentences = {
            event: text for event, text in self.event_sentences.items() if self.kind in ("", event.kind)
        }
        if self.kind and not self.is_single_job:
            sentences = {event: event.text for event in self.events if event.kind == self.kind}
        return build_timeline(self.deployment.created_at, sentences.items())

    @property
    def is_single_job(self) -> bool:
        """Whether it is a job with one container."""
        return self.deployment.only_tasks and self.allocations_total <= 1

    @cached_property
    def event_sentences(self) -> dict[DeploymentEvent, str]:
        """The events without those that repeat another, each with its sentence."""
        if self.is_single_job:
            return describe_job_events(self.events)
        events = drop_repeated_events(self.events, has_one_allocation=self.allocations_total == 1)
        return {event: event.text for event in events}

    @property
    def only_instance_failed(self) -> bool:
        """Whether it has failed with its only instance, whose card then need not repeat the banner."""
        if self.deployment.status != states.FAILED or len(self.instances) != 1:
            return False
        instance = self.instances[0]
        if instance.status != Allocation.Status.FAILED:
            return False
        if self.deployment.reason_code is None:  # a release before 0.6 has stored only the sentence
            return instance.why in self.deployment.reason
        return any(
            isinstance(reason, ServiceFailed | StoppedByLender | EndedWithAgreement)
            and reason.service == instance.name
            for reason in split_reasons(self.deployment.reason_statement)
        )

    @property
    def kinds(self) -> list[str]:
        """The kinds of its events."""
        return sorted({event.kind for event in (self.event_sentences if self.is_single_job else self.events)})

    @property
    def notices(self) -> list[str]:
        """The options that do not take effect as written."""
        return [event.text for event in self.events if event.data.get("in_vain")]

    @cached_property
    def results(self) -> dict[str, str]:
        """The folder with the results of each allocation that has left some."""
        return _map_result_folders(self.events)

    @cached_property
    def warnings(self) -> list[Problem]:
        """The warnings about where its allocations are."""
        return list_placement_warnings(self.deployment)

    @property
    def passes_on_results(self) -> bool:
        """Whether it is a job of this site whose results a later job can mount."""
        deployment = self.deployment
        if deployment.site or not deployment.only_tasks:
            return False
        ensemble = find_readable_ensemble(deployment.version_id)
        return ensemble is not None and any(spec.results for spec in ensemble.allocations.values())

    @cached_property
    def suspects_rights(self) -> bool:
        """Whether tight rights may be why it has failed, or why an allocation keeps ending before it is up."""
        rows = self.deployment.allocations.all()
        if self.deployment.status != states.FAILED:
            rows = rows.filter(Q(status="failed") | Q(early_ends__gt=0))
        return any(
            may_fail_for_rights(cause, is_python_project=bool(pins))
            for cause, pins in rows.values_list("reason", "pins")
        )

    @cached_property
    def bids(self) -> BidRoundPage:
        """The bids that were asked for."""
        return load_bid_round_page(self.deployment, self._names, self._query)

    @cached_property
    def parts(self) -> list[PartLine]:
        """Its parts on other sites."""
        return list_part_lines(self.deployment, self._names)

    @cached_property
    def lost_sites(self) -> set[str]:
        """The sites that have a part and do not answer."""
        return {line.part.site for line in self.parts if line.lost}

    @cached_property
    def site_names(self) -> dict[str, str]:
        """The names of the other sites on which it has instances."""
        sites = {row.node.site for row in (*self.allocations, *self._noncurrent_instances)} - {""}
        return {site: self._names.name(site) for site in sites}

    @cached_property
    def job(self) -> JobOrigin | None:
        """The site that has sent it, if it is a job."""
        return find_job_origin(self.deployment, self._names)

    @property
    def committed(self) -> list[CommittedResources]:
        """The resources that this site has committed to a job."""
        return list_committed_resources(self.deployment, self.allocations)

    @cached_property
    def graph(self) -> EnsembleDiagram | None:
        """The graph of its ensemble."""
        return build_ensemble_diagram(self.deployment, self.allocations, self.parts, self.bids, self._names)

    @property
    def has_groups(self) -> bool:
        """Whether its ensemble has several nodes. The name of a single one tells the reader nothing."""
        return self.graph is not None and len(self.graph.vertices) > 1

    @cached_property
    def manifest(self) -> Manifest:
        """Its manifest; empty until everything is placed."""
        return build_deployment_manifest(self.deployment, self._viewer)

    @cached_property
    def _last_update(self) -> Update | None:
        return self.deployment.updates.last()

    @cached_property
    def update(self) -> UpdateProgress | None:
        """The update that is under way or has failed."""
        last, rows = self._last_update, [*self.allocations, *self._noncurrent_instances]
        return find_update_progress(self.deployment, last, rows) if last and not last.origins else None

    @cached_property
    def move(self) -> MoveProgress | None:
        """The move that is under way or has failed."""
        last = self._last_update
        return find_move_progress(self.deployment, last) if last and last.origins else None

    @cached_property
    def has_steps(self) -> bool:
        """Whether the steps are those of a launch. Later, their times would mix in the rounds of other searches."""
        return self.before_running or not (self._last_update or _has_standby_round(self.deployment))

    @cached_property
    def steps(self) -> list[LaunchStep]:
        """The five steps of its launch."""
        return build_launch_steps(
            status=self.deployment.status,
            created=self.deployment.created_at,
            bids_at=self.bids.newest.created_at if self.bids.newest else None,
            ended=self.deployment.completed_at,
            events=self.events,
            notes=_build_step_notes(self.bids.counts, self.parts, self.allocations, self.allocations_total),
            now=timezone.now(),
        )

    @property
    def detail(self) -> str:
        """How many of several allocations run, while they start."""
        running, total = sum(row.status == "running" for row in self.allocations), self.allocations_total
        return f"{running} of {total}" if self.deployment.status == states.PROVISIONING and total > 1 else ""

    @cached_property
    def queue(self) -> QueuePosition | None:
        """Its place in the queue."""
        return compute_queue_positions([self.deployment]).get(self.deployment.pk)

    @cached_property
    def total(self) -> HourlyTotal:
        """Its price for an hour."""
        return sum_hourly_price(self.deployment)

    @property
    def costs_money(self) -> bool:
        """Whether a part of it has a price above zero. The machines of this site cost its people nothing."""
        return any(row.node.site for row in self.instances) and any(
            money.amount for money in self.total.amounts
        )

    @cached_property
    def instances(self) -> list[Allocation]:
        """The instances that serve, each followed by those that wait to take its place."""
        place = {row.name: number for number, row in enumerate(self.allocations)}
        return sorted([*self.allocations, *self.successors], key=lambda row: place.get(row.name, len(place)))

    @property
    def more_replaced(self) -> bool:
        """Whether there may be more replaced instances than the page has."""
        return len(self.replaced) + len(self.successors) == REPLACED_SHOWN

    @property
    def queue_place(self) -> str:
        """The place of the deployment in the queue, as text."""
        return f"place {self.queue.number} of {self.queue.of}" if self.queue else ""

    @property
    def stoppable(self) -> bool:
        """Whether the deployment can be shut down."""
        deployment = self.deployment
        return deployment.paused or (deployment.status not in states.TERMINAL and not deployment.stopping)

    @property
    def sleep_after(self) -> str:
        """The time without use after which it sleeps, in words; empty for never."""
        after_s = load_sleep_timeout_s(self.deployment)
        return format_time_span(after_s) if after_s else ""

    @property
    def deletable(self) -> bool:
        """Whether the deployment has ended and can be deleted."""
        return self.deployment.status in states.TERMINAL

    @property
    def startable(self) -> bool:
        """Whether the deployment has ended and this site can start it again."""
        return self.deletable and not self.deployment.site

    @cached_property
    def jobs_starting_empty(self) -> list[str]:
        """The jobs that a start of the deployment begins without their results."""
        if not filter_jobs_starting_empty(self.allocations):
            return []
        return list_jobs_starting_empty(self.deployment)

    @property
    def parts_startable(self) -> bool:
        """Whether its ended allocations can be started one by one; a deployment of one starts as a whole."""
        if self.deletable:
            return self.startable and self.allocations_total > 1
        return self.deployment.launched and not self.deployment.stopping

    @property
    def deletion(self) -> str:
        """The sentences that say what a deletion removes and what stays."""
        return (
            "This deletes its logs, results, versions and activity for good. "
            "Its volumes stay, and a short record of who ran what, where and when."
            f"{' What it wrote outside volumes is deleted, too.' if self.keeps_files else ''}"
        )

    @property
    def unfetched_results(self) -> str:
        """The results of which a deletion would remove the only copy."""
        return describe_unfetched_results(Deployment.objects.filter(pk=self.deployment.pk))

    @property
    def keeps_files(self) -> bool:
        """Whether a container of the deployment stays on a node of this site."""
        return KeptContainer.objects.filter(deployment_id=self.deployment.pk).exists()

    @property
    def before_running(self) -> bool:
        """Whether the deployment has not run yet, so that stopping it is called cancelling."""
        return self.deployment.status in LAUNCH and not self.deployment.launched

    @cached_property
    def disk_loss(self) -> str:
        """The sentence that names the virtual machines whose disks a stop deletes; empty if there are none."""
        names = [allocation.name for allocation in self.allocations if loses_disks_on_stop(allocation)]
        return f"The disks of {', '.join(names)} are deleted when they stop or restart." if names else ""

    @property
    def consequence(self) -> str:
        """The sentences that say what a shutdown stops."""
        live = [a for a in self.allocations if a.status in {"pending", "running", "standby"}]
        machines = len({allocation.node_id for allocation in live})
        others = len({allocation.node.site for allocation in live} - {""})
        if self.deployment.sleeping:
            return "No use wakes it any more, until somebody starts it. Logs and volumes are kept."
        if self.deployment.waits_for_machine and live:
            return "It may still run on its machine, and is stopped at the next contact."
        if self.deployment.waits_for_machine:
            return "Gives up waiting for a machine. Logs, results and volumes are kept."
        if not live:
            return "Nothing of it has started yet."
        more = "at least " if self.allocations_total > len(self.allocations) else ""
        kinds = Counter(kind for kind, _ in {(a.type, getattr(a, "copy_of", "") or a.name) for a in live})
        what = " and ".join(format_count(number, kind) for kind, number in sorted(kinds.items()))
        wanted = load_version_allocations(self.deployment.version_id).values()
        kept = (
            "Logs, results and volumes are kept. Start continues with these results."
            if any(allocation.resumes_from_results for allocation in wanted)
            else "Logs and volumes are kept."
        )
        return (
            f"Stops {more}{what} on {format_count(machines, 'machine')}"
            f"{f' of {others} other site' if others else ''}{'s' if others > 1 else ''}. {kept}"
            f"{' The site that has sent it is informed.' if self.job else ''}"
        )


def build_deployment_page(deployment: Deployment, viewer: Identity) -> DeploymentPage:
    """Return the data for a page of `deployment` that takes no query."""
    return DeploymentPage(deployment, viewer)


def _has_standby_round(deployment: Deployment) -> bool:
    return deployment.attempt > 1 and deployment.bid_requests.exclude(standby="").exists()


def _annotate_for_table(rows: QuerySet[Allocation]) -> QuerySet[Allocation]:
    """Add to instances what the table shows of their documents."""
    more = rows.annotate(copy_of=KT("spec__copy_of"), version_number=F("version__number"))
    return more.select_related("node").defer("spec")


def _map_result_folders(events: Iterable[DeploymentEvent]) -> dict[str, str]:
    """Return the folder of the first result of each allocation, as the timeline names it."""
    folders = {}
    for event in events:
        places = [place for place in event.data.get("places") or () if place]
        if event.kind == EventKind.RESULTS and event.allocation_id and places:
            folders[event.allocation_id] = posixpath.dirname(places[0])
    return folders


def _build_step_notes(
    bids: Mapping[str, int], parts: Iterable[PartLine], allocations: list[Allocation], total: int
) -> dict[str, str]:
    """Return the notes beside the durations of the steps, by the name of the step."""
    notes: dict[str, str] = {}
    if total_bids := sum(bids.values()):
        notes["Bids"] = f"{total_bids - bids.get(Bid.Verdict.REFUSED, 0)} of {total_bids} offered"
    newest = [line.part for line in parts if line.part.state != states.PartState.ENDED]
    if waits_for := [part for part in newest if part.state == part.State.WANTED]:
        notes["Committing"] = f"{len(newest) - len(waits_for)} of {len(newest)} sites"
    elif allocations:
        notes["Committing"] = f"{total} of {total}"
    progress = next((allocation.progress for allocation in allocations if allocation.progress), "")
    if progress and any(allocation.status == "pending" for allocation in allocations):
        notes["Provisioning"] = progress
    elif waits := [
        a
        for a in allocations
        if a.status == "running" and not is_ready_for_dependents(a.status, a.health, a.awaited_to_end)
    ]:
        more = f" and {len(waits) - 1} more" if len(waits) > 1 else ""
        what = "has completed" if waits[0].awaited_to_end else "is healthy"
        notes["Provisioning"] = f"until {waits[0].name}{more} {what}"
    return notes
