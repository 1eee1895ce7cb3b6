"""The data for the page of one deployment, read in a constant number of queries."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from django.db.models import F, Q, QuerySet
from django.db.models.fields.json import KT
from django.utils import timezone

from deployments.allocation.rules.health import ready
from deployments.ensemble.problems import Problem
from deployments.manifest import manifest_of
from deployments.models import Allocation, Bid, Deployment, DeploymentEvent
from deployments.open.probes import PROBES
from deployments.open.routes import service_of
from deployments.pages.change.progress import Moving, Progress, moving_of, progress_of
from deployments.pages.rules.progress import Line, Step, steps, timeline
from deployments.pages.sites import (
    Bids,
    Committed,
    Graph,
    JobOf,
    PartLine,
    bids_of,
    committed_of,
    graph_of,
    job_of,
    parts_of,
)
from deployments.price.services import total_of
from deployments.queue.services.queue import Place, standing
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.selectors import warnings_of
from deployments.volume.unnamed import going_with
from node.machine.services.kept import kept_size
from node.models import KeptContainer
from node.peers.selectors.names import SiteNames

ALLOCATIONS_SHOWN = 200
REPLACED_SHOWN = 50
EVENTS_SHOWN = 200
WEB_PAGES_SHOWN = 3

LAUNCH = (states.PREPARING, states.COMMITTING, states.PROVISIONING)


@dataclass(frozen=True)
class DeploymentPage:
    """The data on the page of one deployment."""

    deployment: Deployment
    allocations: list[Allocation]
    allocations_total: int
    # The instances that do not serve: the newest that were replaced, and those that wait to take over.
    replaced: list[Allocation]
    successors: list[Allocation]
    bids: Bids
    parts: list[PartLine]
    job: JobOf | None
    committed: list[Committed]
    graph: Graph | None
    site_names: dict[str, str]
    lost_sites: set[str]
    steps: list[Step]
    timeline: list[Line]
    kinds: list[str]
    kind: str
    events_total: int
    detail: str
    manifest: dict[str, Any]
    update: Progress | None = None
    move: Moving | None = None
    # The steps are those of a launch. Their times would mix its rounds with those of an update or a standby.
    has_steps: bool = True
    queue: Place | None = None
    notices: Sequence[str] = ()
    warnings: Sequence[Problem] = ()
    # The sum for an hour in words; empty if no bid had a price.
    price: str = ""
    web_ports: Mapping[str, Sequence[int]] = field(default_factory=dict)
    # The folder with the results of each ended allocation that has left some.
    results: Mapping[str, str] = field(default_factory=dict)

    @property
    def web_pages(self) -> list[tuple[str, int]]:
        """The first ports that people can open in a browser, with the names of their services."""
        running = [
            a for a in self.allocations if a.standing == "running" and a.node.site not in self.lost_sites
        ]
        first: dict[tuple[str, int], tuple[str, int]] = {}
        for a in running:
            for port in self.web_ports.get(a.pk, ()):
                first.setdefault((service_of(a), port), (f"{a.ensemble_node}.{service_of(a)}", port))
        return list(first.values())[:WEB_PAGES_SHOWN]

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
        return self.deployment.status not in states.TERMINAL and not self.deployment.stopping

    @property
    def deletable(self) -> bool:
        """Whether the deployment has ended and can be deleted."""
        return self.deployment.status in states.TERMINAL

    @property
    def startable(self) -> bool:
        """Whether the deployment has ended and this site can start it again."""
        return self.deletable and not self.deployment.site

    @property
    def parts_startable(self) -> bool:
        """Whether its ended allocations can be started one by one; a deployment of one starts as a whole."""
        if self.deletable:
            return self.startable and self.allocations_total > 1
        return self.deployment.launched and not self.deployment.stopping

    @property
    def deletion(self) -> str:
        """The sentences that say what a deletion removes and what stays."""
        allocations = f"{self.allocations_total} allocation{'s' if self.allocations_total != 1 else ''}"
        lost = ", ".join(going_with(Deployment.objects.filter(pk=self.deployment.pk)))
        return (
            f"This deletes its {self.events_total} events, {self.bids.total} bids and the logs and samples of "
            f"{allocations} for good. A short record of each started allocation stays: who ran what, where and when."
            f"{' The files in its kept containers go, too.' if self.keeps_files else ''}"
        ) + (f" Its unnamed volumes are deleted, too, with their files: {lost}." if lost else "")

    @property
    def keeps_files(self) -> bool:
        """Whether a container of the deployment stays on a node of this site."""
        return KeptContainer.objects.filter(deployment_id=self.deployment.pk).exists()

    @property
    def before_running(self) -> bool:
        """Whether the deployment has not run yet, so that stopping it is called cancelling."""
        return self.deployment.status in LAUNCH and not self.deployment.launched

    @property
    def consequence(self) -> str:
        """The sentences that say what a shutdown stops."""
        live = [a for a in self.allocations if a.status in {"pending", "running", "standby"}]
        machines = len({allocation.node_id for allocation in live})
        others = len({allocation.node.site for allocation in live} - {""})
        if not live:
            return "Ends the deployment before any of its allocations has started."
        more = "more than " if self.allocations_total > len(self.allocations) else ""
        return (
            f"Stops {more}{len(live)} allocation{'s' if len(live) != 1 else ''} "
            f"on {machines} machine{'s' if machines != 1 else ''}"
            f"{f' of {others} other site' if others else ''}{'s' if others > 1 else ''}. Logs are kept."
            f"{' The site that orchestrates the deployment is informed.' if self.job else ''}"
        )


def deployment_page(
    deployment: Deployment, kind: str = "", asked: Mapping[str, str] | None = None
) -> DeploymentPage:
    """Return the data for the page of `deployment`.

    `kind` limits the timeline to events of that kind. `asked` selects the bids, as in `bids_of`.
    """
    rows = _listed(deployment.allocations.annotate(kept_bytes=kept_size()))
    allocations: list[Allocation] = list(rows[:ALLOCATIONS_SHOWN])
    total = len(allocations)
    if total == ALLOCATIONS_SHOWN:
        total = deployment.allocations.count()
    others = _listed(deployment.instances.filter(current=False))
    aside = list(
        others.alias(retired=Q(desired=states.Desired.RETIRE)).order_by("retired", "-round", "pk")[
            :REPLACED_SHOWN
        ]
    )
    events = list(deployment.events.select_related("allocation").order_by("-at", "-id")[:EVENTS_SHOWN])[::-1]
    events_total = len(events) if len(events) < EVENTS_SHOWN else deployment.events.count()
    last = deployment.updates.last()
    names = SiteNames()
    bids, parts = bids_of(deployment, names, asked), parts_of(deployment, names)
    running = sum(allocation.status == "running" for allocation in allocations)
    return DeploymentPage(
        deployment=deployment,
        allocations=allocations,
        allocations_total=total,
        replaced=[row for row in aside if row.desired == states.Desired.RETIRE],
        successors=[row for row in aside if row.desired != states.Desired.RETIRE],
        bids=bids,
        parts=parts,
        job=job_of(deployment, names),
        committed=committed_of(deployment, allocations),
        graph=graph_of(deployment, allocations, parts, bids, names),
        site_names={
            row.node.site: names.name(row.node.site) for row in (*allocations, *aside) if row.node.site
        },
        lost_sites={line.part.site for line in parts if line.lost},
        steps=steps(
            status=deployment.status,
            created=deployment.created_at,
            bids_at=bids.newest.created_at if bids.newest else None,
            ended=deployment.completed_at,
            events=events,
            notes=_notes(bids.counts, parts, allocations, total),
            now=timezone.now(),
        ),
        timeline=timeline(deployment.created_at, [event for event in events if kind in ("", event.kind)]),
        kinds=sorted({event.kind for event in events}),
        kind=kind,
        events_total=events_total,
        detail=f"{running} of {total}" if deployment.status == states.PROVISIONING and total > 1 else "",
        manifest=manifest_of(deployment),
        update=progress_of(deployment, last, [*allocations, *aside]) if last and not last.origins else None,
        move=moving_of(deployment, last) if last and last.origins else None,
        has_steps=not (last or _sought_standby(deployment))
        or (deployment.status in LAUNCH and not deployment.launched),
        queue=standing([deployment]).get(deployment.pk),
        web_ports=PROBES.http_ports(allocations),
        results=_results(events),
        price=total_of(deployment).words,
        notices=[event.text for event in events if event.data.get("in_vain")],
        warnings=warnings_of(deployment),
    )


def _sought_standby(deployment: Deployment) -> bool:
    return deployment.attempt > 1 and deployment.bid_requests.exclude(standby="").exists()


def _listed(rows: QuerySet[Allocation]) -> QuerySet[Allocation]:
    """Add to instances what the table shows of their documents."""
    more = rows.annotate(copy_of=KT("spec__copy_of"), version_number=F("version__number"))
    return more.select_related("node").defer("spec")


def _results(events: Iterable[DeploymentEvent]) -> dict[str, str]:
    """Return the folder of the first result of each allocation, as the timeline names it."""
    found = {}
    for event in events:
        places = [place for place in event.data.get("places") or () if place]
        if event.kind == EventKind.RESULTS and event.allocation_id and places:
            found[event.allocation_id] = posixpath.dirname(places[0])
    return found


def _notes(
    bids: Mapping[str, int], parts: Iterable[PartLine], allocations: list[Allocation], total: int
) -> dict[str, str]:
    """Return the notes beside the durations of the steps, by the name of the step."""
    notes: dict[str, str] = {}
    if total_bids := sum(bids.values()):
        notes["Bids"] = f"{total_bids - bids.get(Bid.Verdict.REFUSED, 0)} of {total_bids} offered"
    newest = [line.part for line in parts if line.part.state != states.PartState.ENDED]
    if waits_for := [part for part in newest if part.state in (part.State.WANTED, part.State.REFUSED)]:
        notes["Committing"] = f"{len(newest) - len(waits_for)} of {len(newest)} sites"
    elif allocations:
        notes["Committing"] = f"{total} of {total}"
    progress = next((allocation.progress for allocation in allocations if allocation.progress), "")
    if progress and any(allocation.status == "pending" for allocation in allocations):
        notes["Provisioning"] = progress
    elif waits := [
        a for a in allocations if a.status == "running" and not ready(a.status, a.health, a.awaited_to_end)
    ]:
        more = f" and {len(waits) - 1} more" if len(waits) > 1 else ""
        what = "has completed" if waits[0].awaited_to_end else "is healthy"
        notes["Provisioning"] = f"until {waits[0].name}{more} {what}"
    return notes
