"""The checks of what pending or stopped work needs: data, other work, machines, sites, rights, quota and money."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from django.db.models import Sum
from django.utils import timezone

from capabilities.models import Identity, Team
from capabilities.rules.snapshot import read_once
from deployments.allocations.services.kept_containers import list_kept_containers
from deployments.arrays.task_deployments import build_array_task_filter
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bidding import OwnerPreferences, compute_demand, list_location_mismatches
from deployments.bids.services.rounds import select_sites_for_bids
from deployments.chains.selectors import ChainedWork, find_chained_work, list_open_waits
from deployments.chains.waits import has_ended, require_satisfiable_wait
from deployments.consent.selectors import resolve_allowed_sites
from deployments.costs.services.prices import sum_hourly_price
from deployments.datasets.selectors import pin_dataset_versions, require_mountable_datasets
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import AllocationType, Ensemble
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.ensemble.secrets import list_ensemble_secrets
from deployments.images.services import resolve_disk_images
from deployments.models import (
    ARRAY_SERIES_PREFIX,
    Allocation,
    Array,
    Contract,
    Deployment,
    Schedule,
    Transfer,
    Wait,
)
from deployments.needs.watch import Need, NeedCheck, for_pending_work, for_stopped_work
from deployments.one_offs.rules import RUN_OF, collect_dependency_conditions, get_one_off_service
from deployments.quotas.services import list_quota_violations, require_within_limits
from deployments.results.retention import (
    build_only_copy_filter,
    format_unfetched_results,
    list_unfetched_versions,
)
from deployments.rules.confinement import list_missing_allowances
from deployments.rules.consent import Machines
from deployments.rules.demand import Demand
from deployments.rules.references import NameOwners
from deployments.rules.states import TRANSFER_OPEN, Desired
from deployments.rules.versions import extract_allocations
from deployments.schedules.checks import NEW, RUN, build_run_submission, require_agreed_price
from deployments.schedules.messages import OneOff
from deployments.secrets.services import add_registry_logins, list_missing_secrets
from deployments.sharing.teams import START, require_owner_permission
from deployments.submission import gate
from deployments.versions.pending_work import PlannedWork
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.homes import VolumeHomes, format_volume_label, locate_volume_homes
from node.allowances.services import load_allowance_names
from node.backups.selectors import find_backup_repository
from node.machines.rules.ledger import LedgerView, build_empty_ledger_view, list_capacity_gaps
from node.machines.services.disk_usage import list_counted_kept_containers
from node.machines.services.ledger import ledger
from node.models import Node, Peer, Volume
from node.peers.selectors.names import get_site_name
from node.profile.rules.money import HourlyTotal, Money
from node.selectors import host_node


def _iter_secret_checks(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its owner has to find each of its secrets and registry logins."""
    owner, name_owners = work.by.owner, NameOwners.parse(work.by.name_owners)
    # A deployment has got its logins at its submission.
    ensemble = work.ensemble if isinstance(work.by, Deployment) else add_registry_logins(owner, work.ensemble)

    def check_secret(name: str) -> str:
        return "; ".join(reason.message for reason in list_missing_secrets(owner, {"": [name]}, name_owners))

    return (partial(check_secret, name) for name in sorted(list_ensemble_secrets(ensemble)))


def _iter_dataset_checks(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its datasets have to stay published to its owner."""
    yield lambda: require_mountable_datasets(work.by.owner, resolve_datasets(work))


def resolve_datasets(work: PlannedWork) -> Ensemble:
    """Return the ensemble with the versions of datasets that a start would mount now. Raise Refusal if one is gone."""
    return pin_dataset_versions(work.by.owner, work.ensemble, NameOwners.parse(work.by.name_owners))


@for_pending_work
def find_disk_image_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """A schedule looks its disk images up for each run."""

    def require_images() -> None:
        resolve_disk_images(work.by.owner, work.ensemble, NameOwners.parse(work.by.name_owners))

    yield require_images


def find_volume_homes(work: PlannedWork) -> dict[str, VolumeHomes]:
    """Return the existing volumes of each ensemble node."""
    key = work.by.pk if isinstance(work.by, Deployment) else ""
    places = locate_volume_homes(work.by.owner, work.ensemble, work.by.name, key)
    return {name: homes.filter_existing() for name, homes in places.items()}


def _iter_volume_checks(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its volumes, named or not, have to keep their owner and their files."""
    for homes in find_volume_homes(work).values():
        yield from (
            partial(_check_volume, volume)
            for volume in homes.list_copies_on(homes.peer)
            if not volume.missing_at
        )


def _check_volume(volume: Volume) -> str:
    same = {"owner": volume.owner_id, "name": volume.name}
    if not Volume.objects.filter(**same, pk=volume.pk, delete_wanted=False).exists():
        return f"it loses the volume {format_volume_label(volume)}"
    if Transfer.objects.filter(**same, target=volume.node, replace=True, state__in=TRANSFER_OPEN).exists():
        return f"files of its volume {format_volume_label(volume)} are replaced"
    return ""


find_secret_needs = for_pending_work(_iter_secret_checks)
find_dataset_needs = for_pending_work(_iter_dataset_checks)
find_volume_needs = for_pending_work(_iter_volume_checks)
# A start itself reports a missing machine or right, which can be given back. These may be gone for good by then.
find_stopped_secret_needs = for_stopped_work(_iter_secret_checks)
find_stopped_dataset_needs = for_stopped_work(_iter_dataset_checks)
find_stopped_volume_needs = for_stopped_work(_iter_volume_checks)


@for_pending_work
def find_backup_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Work with `failure_recovery: restore` needs the site's backups."""
    if any(node.restores for node in work.ensemble.nodes.values()):
        yield lambda: "" if find_backup_repository() else "no backup brings it back if its machine is lost"


def find_container_needs() -> Iterator[Need]:
    """Kept containers have files of their own. Those of stopped deployments count, too."""
    instances = Allocation.objects.filter(pk__in=list_counted_kept_containers().values("allocation_id"))
    for instance in instances.select_related("deployment__owner").defer("spec").order_by("pk"):
        yield Need(instance.deployment, partial(_check_container, instance))


def _check_container(instance: Allocation) -> str:
    if instance.pk in _list_kept_instances():
        return ""
    return f"what {instance.name} wrote outside volumes is deleted"


@read_once
def _list_kept_instances() -> set[str]:
    return set(list_kept_containers().values_list("pk", flat=True))


def find_results_needs() -> Iterator[Need]:
    """Results that were never downloaded exist nowhere else. Those of an array's tasks are named together."""
    if not (sizes := _measure_only_copies()):
        return
    arrays = [key.removeprefix(ARRAY_SERIES_PREFIX) for key in sizes if key.startswith(ARRAY_SERIES_PREFIX)]
    deployments = Deployment.objects.filter(build_only_copy_filter(), delete_wanted=False)
    for deployment in deployments.exclude(build_array_task_filter()).select_related("owner"):
        yield Need(deployment, partial(_check_results, deployment.pk, sizes[deployment.pk]))
    for array in Array.objects.filter(pk__in=arrays).select_related("owner"):
        yield Need(array, partial(_check_results, array.series, sizes[array.series]))


def _check_results(key: str, size_bytes: int) -> str:
    return "" if key in _measure_only_copies() else f"it loses {format_unfetched_results(size_bytes)}"


@read_once
def _measure_only_copies() -> Counter[str]:
    """Return the bytes that were never downloaded, by the id of a deployment and by the series of an array."""
    versions = list_unfetched_versions().order_by()
    stored = dict(versions.values_list("allocation__deployment").annotate(Sum("size_bytes")))
    sizes = Counter[str]()
    deployments = Deployment.objects.filter(build_only_copy_filter(), delete_wanted=False)
    for key, series in deployments.values_list("pk", "series"):
        sizes.update(dict.fromkeys((key, series), stored.get(key, 0)))
    return sizes


def find_predecessor_needs() -> Iterator[Need]:
    """A job that waits for another needs that one to succeed, and the right to see it."""
    for wait in list_open_waits().filter(met=False).select_related("deployment__owner", "array__owner"):
        if waiter := wait.deployment or wait.array:
            yield Need(waiter, partial(_check_predecessor, waiter, wait))


def _check_predecessor(waiter: ChainedWork, wait: Wait) -> str:
    predecessor = find_chained_work(wait.after)
    if predecessor is None:
        return f"it waits for {wait.name}, which is deleted"
    if predecessor.stopping and not (wait.any_end or has_ended(predecessor)):
        return f"it waits for {wait.name}, which is stopped"
    require_satisfiable_wait(waiter.owner, wait, predecessor)
    return ""


def find_service_needs() -> Iterator[Need]:
    """A scheduled command needs the service as which it runs, and the services on which that depends."""
    for schedule in Schedule.objects.exclude(one_off={}).select_related("owner").order_by("created_at"):
        yield Need(schedule, partial(_check_service, schedule, with_dependencies=False))
        if not OneOff.model_validate(schedule.one_off).no_dependencies:
            yield Need(schedule, partial(_check_service, schedule, with_dependencies=True))


def _check_service(schedule: Schedule, *, with_dependencies: bool) -> str:
    run = build_run_submission(
        schedule, dependencies=False
    ).given.parsed.require_ensemble()  # dependencies would wake a sleeper
    deployment = Deployment.objects.filter(pk=run.metadata.get(RUN_OF, "")).first()
    if not with_dependencies or deployment is None or deployment.paused:
        return ""
    ensemble = load_version_ensemble(deployment.version_id)
    dependencies = collect_dependency_conditions(
        ensemble, get_one_off_service(ensemble, schedule.one_off["Service"])
    )
    for instance in deployment.allocations.filter(type=AllocationType.SERVICE):
        if instance.parsed_spec.service in dependencies and (
            deployment.stopping or (instance.desired == Desired.STOP and not instance.paused)
        ):
            return f"it depends on {instance.name} of {deployment.name}, which is stopped"
    return ""


@dataclass(frozen=True, slots=True)
class PendingNode:
    """One ensemble node of pending work, with its bid request."""

    work: PlannedWork
    name: str
    request: RequestedEnsemble


@for_pending_work
def find_machine_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Each ensemble node needs the machine with its containers or volumes, or else any that could run it."""
    placed_on = {}
    if isinstance(work.by, Deployment):
        instances = work.by.allocations.exclude(desired=Desired.RETIRE)
        placed_on = dict(instances.values_list("ensemble_node", "node__peer_id"))
    for name, homes in find_volume_homes(work).items():
        pending = PendingNode(work, name, RequestedEnsemble.from_ensemble(work.ensemble, [name]))
        peer_id = placed_on.get(name) or homes.peer
        home = Node.known.filter(peer_id=peer_id).first() if peer_id else None
        if home and home.site:
            yield partial(_check_site, pending, home.site, get_site_name(home.site))
            continue
        candidates = [home] if home else [node for node, _ in _read_offers().values() if not peer_id]
        if capable := [node for node in candidates if not _check_machine(pending, node)]:
            yield partial(_check_any_machine, pending, capable)
            yield partial(_check_drain, capable)
        elif home is None:
            yield partial(_check_any_site, pending)


@read_once
def _read_offers() -> dict[str, tuple[Node, LedgerView]]:
    """Return this site's onboarded machines by their peer ids, each with its ledger as if nothing ran."""
    nodes = Node.objects.filter(onboarding__isnull=False)
    return {node.peer_id: (node, build_empty_ledger_view(ledger(node))) for node in nodes}


def _check_machine(pending: PendingNode, machine: Node) -> str:
    if machine.peer_id not in _read_offers():
        return f"{machine.name} offers nothing any more"
    node, offer = _read_offers()[machine.peer_id]
    owner, ensemble, requested = pending.work.by.owner, pending.work.ensemble, pending.request.nodes[0]
    document = serialize_ensemble(extract_allocations(ensemble, ensemble.nodes[pending.name].allocations))
    if missing := list_missing_allowances(document, load_allowance_names(node, owner)):
        return f"it needs the allowance {', '.join(missing)} on {node.name}"
    reasons = (
        *list_capacity_gaps(offer, Demand(requested.parts).items()),
        *list_location_mismatches(node, requested.name, requested.location),
        *OwnerPreferences(node, owner, pending.request, empty=True).list_refusal_reasons(requested),
    )
    return f"{node.name} cannot run it: {reasons[0].message}" if reasons else ""


def _check_any_machine(pending: PendingNode, machines: list[Node]) -> str:
    problems = [_check_machine(pending, machine) for machine in machines]
    return problems[0] if all(problems) else ""


def _check_drain(machines: list[Node]) -> str:
    offers = _read_offers()
    offered = [offers[machine.peer_id][0] for machine in machines if machine.peer_id in offers]
    if offered and all(node.draining_at for node in offered):
        return f"it cannot start on {offered[0].name} during the drain"
    return ""


def _check_site(pending: PendingNode, did: str, name: str) -> str:
    target_sites, _ = select_sites_for_bids(pending.request, pending.work.by.owner)
    if did not in target_sites or Peer.objects.filter(did=did).exclude(blocked_at=None).exists():
        return f"it runs at {name}, which this site can no longer use"
    row = type(pending.work.by).objects.get(pk=pending.work.by.pk)  # it may have another team by now
    allowed = resolve_allowed_sites(
        row.owner, Machines(row.machines), row.team_id, resolve_datasets(pending.work)
    )
    if allowed.allows(did):
        return ""
    return f"it runs at {name}, but {allowed.own_only or f'{row.owner} does not accept that site'}"


def _check_any_site(pending: PendingNode) -> str:
    target_sites, _ = select_sites_for_bids(pending.request, pending.work.by.owner)
    if all(_check_site(pending, did, did) for did in target_sites):
        return "no machine of this site can run it, and it may use no other site"
    return ""


@for_pending_work
def find_role_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its owner needs an open account and a role that starts it. Schedules and arrays need one in their team, too."""
    row = work.by
    if not isinstance(row, Deployment):
        path = RUN if isinstance(row, Schedule) and row.one_off else NEW
        yield partial(_require_role, row.owner_id, row.team_id, path)
    elif not row.site:
        yield partial(_require_role, row.owner_id, None, START if row.paused else NEW)


@read_once
def _require_role(owner_id: int, team_id: int | None, path: str) -> None:
    require_owner_permission(
        Identity.objects.get(pk=owner_id), Team.objects.filter(pk=team_id or 0).first(), path
    )


@for_pending_work
def find_quota_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """It has to fit into its owner's quota beside their other work; or by itself, if that fills the quota already."""
    row, runtime_s = work.by, work.ensemble.max_runtime_s
    if isinstance(row, Deployment) and row.launched and not row.paused:
        return  # evicted work keeps its part of the quota
    demand = compute_demand(apply_replica_counts(work.ensemble))

    def check_beside_others() -> str:
        reasons = list_quota_violations(row.owner, demand, without=row.pk, running_time_s=runtime_s or None)
        return "; ".join(reason.message for reason in reasons)

    if check_beside_others():
        yield partial(require_within_limits, row.owner, demand, runtime_s)
    else:
        yield check_beside_others


@for_pending_work
def find_budget_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Work that may go to another site needs a budget that is not used up."""
    yield partial(_require_budget, work)


def _require_budget(work: PlannedWork) -> None:
    row = type(work.by).objects.get(pk=work.by.pk)  # it may have another team by now
    admission = gate.AdmissionRequest(
        owner=row.owner,
        node=host_node(),
        ensemble=resolve_datasets(work),
        machines=Machines(row.machines),
        team=row.team,
        deployment=row if isinstance(row, Deployment) else None,
    )
    gate.require_admission(admission, timezone.now(), holds_quota=True)


@for_pending_work
def find_price_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Schedules and hours start nothing above their owner's price limit. This takes the last known price."""
    if isinstance(work.by, Schedule):
        price = HourlyTotal(tuple(map(Money.parse, work.by.agreed_price)))
        yield partial(require_agreed_price, work.by, price, price)
    elif isinstance(work.by, Deployment) and (hours := Schedule.objects.filter(service=work.by).first()):
        price = sum_hourly_price(work.by)
        yield partial(require_agreed_price, hours, price, price)


@for_pending_work
def find_contract_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """The contracts that it names have to last as long as was agreed."""
    for contract in Contract.objects.filter(pk__in=[spec.did for spec in work.ensemble.contracts.values()]):
        yield partial(_check_contract, contract.pk, contract.ends_at)


def _check_contract(did: str, agreed_end: datetime) -> str:
    contract = Contract.objects.get(pk=did)
    if contract.ends_at < agreed_end:
        return f"{contract} ends on {contract.ends_at:%Y-%m-%d %H:%M} UTC"
    return ""
