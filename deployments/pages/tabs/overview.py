"""The content of the tab Overview: a card for each service, the logs to follow, the latest activity, and the costs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from itertools import groupby
from typing import Final

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.allocations.selectors import FRESH_SAMPLE_INTERVALS
from deployments.costs.services.prices import load_hourly_prices
from deployments.ensemble.model import AllocationSpec, AutoscaleSpec, ResourceSpec, VolumeSpec
from deployments.ensemble.replica_expansion import group_by_service
from deployments.ensemble.workload.model import Workload
from deployments.jobs.rules.timeline_text import list_stated_facts
from deployments.models import Allocation, AllocationSample, DeploymentEvent
from deployments.pages.detail import LAUNCH, DeploymentPage
from deployments.pages.rules import WINDOW_S, ReplicaReading, ServiceLoad, compute_service_load
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.versions.selectors import find_readable_ensemble, load_scaled_ensemble
from node.machines.rules.resources import Resources
from node.profile.rules.money import Money

MEASURED_MAX: Final = 50
# Each followed log takes a thread of the site.
FOLLOWED_MAX: Final = 4
ACTIVITY_SHOWN: Final = 6
# The steps of a start show these, and the tab Details lists them.
INNER: Final = (EventKind.BID, EventKind.COMMIT, EventKind.PROGRESS)


@dataclass(frozen=True, slots=True)
class ServiceWebPort:
    """A port of a service that a browser can open. `route` names the service in addresses."""

    number: int
    route: str


@dataclass(frozen=True, slots=True)
class ServiceCard:
    """A service or a task. `instances` has its copies and those that wait to take over; none before it is placed."""

    name: str
    task: bool
    image: str
    copies: int
    instances: list[Allocation]
    ports: list[ServiceWebPort]
    volumes: list[VolumeSpec]
    cores: ServiceLoad
    memory: ServiceLoad
    gpus: int
    autoscale: AutoscaleSpec | None


@dataclass(frozen=True, slots=True)
class MachineCost:
    """The price for an hour of the part that runs on one machine."""

    machine: str
    site: str
    price: Money


def build_service_cards(page: DeploymentPage, *, measured: bool) -> list[ServiceCard]:
    """Return a card for each service and task, first those to open. Without `measured` they have only limits."""
    ensemble = find_readable_ensemble(page.deployment.version_id)
    specs = group_by_service(load_scaled_ensemble(page.deployment)) if ensemble else {}
    service = {spec.name: name for name, replicas in specs.items() for spec in replicas}
    groups: dict[str, list[Allocation]] = {} if page.allocations else {name: [] for name in specs}
    for row in page.instances:
        groups.setdefault(service.get(row.name) or getattr(row, "copy_of", "") or row.name, []).append(row)
    running = [row.pk for row in page.allocations if row.status == Allocation.Status.RUNNING]
    samples = _load_recent_samples(running[:MEASURED_MAX]) if measured and running else {}
    autoscaled = ensemble.autoscaled if ensemble else {}
    cards = [
        _build_card(page, name, specs.get(name, ()), rows, samples, autoscaled.get(name))
        for name, rows in groups.items()
    ]
    return sorted(cards, key=lambda card: not card.ports)


def _load_recent_samples(keys: Sequence[str]) -> dict[str, list[tuple[float, float | None, int]]]:
    """Return the age, the percent of a core and the memory of the recent samples of each instance."""
    now = timezone.now()
    rows = AllocationSample.objects.filter(allocation__in=keys, at__gte=now - timedelta(seconds=WINDOW_S))
    by_instance: dict[str, list[tuple[float, float | None, int]]] = {key: [] for key in keys}
    for key, at, cpu, ram in rows.values_list("allocation_id", "at", "cpu_percent", "ram_used_bytes"):
        by_instance[key].append((max(0.0, (now - at).total_seconds()), cpu, ram))
    return by_instance


def _build_card(
    page: DeploymentPage,
    name: str,
    specs: Sequence[AllocationSpec],
    instances: list[Allocation],
    samples: Mapping[str, Sequence[tuple[float, float | None, int]]],
    autoscale: AutoscaleSpec | None,
) -> ServiceCard:
    replicas = [row for row in instances if row.current]
    running = [row.pk for row in replicas if row.status == Allocation.Status.RUNNING]
    # A sum over some of the copies would look like little use.
    sampled = running if all(key in samples for key in running) else []
    cpu = [
        ReplicaReading(key, age, used) for key in sampled for age, used, _ in samples[key] if used is not None
    ]
    ram = [ReplicaReading(key, age, used) for key in sampled for age, _, used in samples[key]]
    granted = [row.resources for row in replicas if row.granted]
    wanted: Sequence[Resources | ResourceSpec] = granted if granted else [spec.resources for spec in specs]
    fresh_s = NUMBERS.allocation_sample_s * FRESH_SAMPLE_INTERVALS
    spec = specs[0] if specs else None
    workload = spec.workload if spec else Workload()
    return ServiceCard(
        name=name,
        task=(replicas[0].type if replicas else spec.type if spec else "") == "task",
        image=workload.image or ("its own build" if workload.build else ""),
        copies=len(replicas) or len(specs),
        instances=instances,
        ports=[
            ServiceWebPort(web_page.port, web_page.route)
            for web_page in page.web_pages
            if web_page.service == name
        ],
        volumes=[volume for volume in spec.volumes if not volume.unnamed] if spec else [],
        cores=compute_service_load(cpu, sum(resources.cpu_centicores for resources in wanted), fresh_s),
        memory=compute_service_load(ram, sum(resources.ram_bytes for resources in wanted), fresh_s),
        gpus=sum(len(resources.gpus) for resources in wanted),
        autoscale=autoscale,
    )


def choose_followed_logs(page: DeploymentPage, cards: Sequence[ServiceCard]) -> list[Allocation]:
    """Return the copies whose last lines the tab shows: failed ones first, then one of each service."""
    ranked = [
        (row.status != Allocation.Status.FAILED, number, row)
        for card in cards
        for number, row in enumerate(card.instances)
        if row.current and row.node.site not in page.lost_sites
    ]
    return [row for *_, row in sorted(ranked, key=lambda ranking: ranking[:2])[:FOLLOWED_MAX]]


@dataclass(frozen=True, slots=True)
class ActivityLine:
    """One line of the latest activity."""

    event: DeploymentEvent
    text: str
    icon: str
    colour: str


def list_recent_activity(page: DeploymentPage) -> list[ActivityLine]:
    """Return the latest events that matter to a person, the newest first."""
    relevant = [
        event
        for event in reversed(page.event_sentences)
        if event.kind not in INNER and not ("from" in event.data and event.data.get("to") in LAUNCH)
    ]
    deduplicated = [next(same) for _, same in groupby(relevant, key=lambda event: event.statement)]
    return [
        ActivityLine(event, _choose_text(event, page), *_choose_icon_and_colour(event))
        for event in deduplicated[:ACTIVITY_SHOWN]
    ]


def _choose_text(event: DeploymentEvent, page: DeploymentPage) -> str:
    """Shorten the failure that the banner on the same tab explains."""
    failure = page.deployment.reason_statement if page.deployment.status == states.FAILED else None
    if failure and list_stated_facts(event.statement) == list_stated_facts(failure):
        return "the job ended" if page.is_single_job else "the deployment ended"
    return page.event_sentences[event]


def _choose_icon_and_colour(event: DeploymentEvent) -> tuple[str, str]:
    state = str(event.data.get("to") or event.data.get("status") or event.data.get("health") or "").lower()
    if state in (states.FAILED.lower(), "unhealthy"):
        return "circle-x", "red"
    if state in ("running", "completed", "healthy"):
        return "circle-check", "green"
    styles = {
        EventKind.UPDATE: ("history", "blue"),
        EventKind.RECOVERY: ("refresh", "orange"),
        EventKind.RESULTS: ("download", "green"),
        EventKind.EXEC: ("terminal-2", "grey"),
        EventKind.PUBLISH: ("world", "grey"),
        EventKind.QUEUE: ("clock", "grey"),
        EventKind.SCALE: ("copy-plus", "blue"),
        EventKind.SHUTDOWN: ("player-stop", "grey"),
        EventKind.START: ("player-play", "grey"),
    }
    return next((style for kind, style in styles.items() if kind == event.kind), ("info-circle", "grey"))


def list_machine_costs(page: DeploymentPage) -> list[MachineCost]:
    """Return the price of each part on another site. The machines of this site cost its people nothing."""
    ensemble = find_readable_ensemble(page.deployment.version_id)
    prices = load_hourly_prices(page.deployment, ensemble) if ensemble and page.costs_money else {}
    nodes = {row.ensemble_node: row.node for row in page.allocations}
    lent = any(row.node.site for row in page.instances)
    return [
        MachineCost(nodes[name].name, page.site_names.get(nodes[name].site, ""), price)
        if name in nodes
        else MachineCost("a standby", "", price)
        for name, price in prices.items()
        if price is not None and (nodes[name].site if name in nodes else lent)
    ]
