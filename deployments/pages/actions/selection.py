"""The actions of a list: the buttons of each row, and the effects of stopping or deleting the selected rows."""

from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Final

from django.db.models.fields.json import KT
from django.urls import reverse

from capabilities.models import Identity
from deployments.addresses.probes import PROBES
from deployments.arrays.pages.lines import ArrayLine, list_array_lines
from deployments.arrays.selectors import arrays_visible_to, describe_array_access_denial
from deployments.models import Allocation, Array, Deployment
from deployments.needs.previews import preview_deletion, preview_stop
from deployments.pages.listing import DeploymentRow, select_list_columns
from deployments.results.retention import build_only_copy_filter, describe_unfetched_results
from deployments.rules import states
from deployments.selectors import describe_access_denial, list_deployments
from node.actors.invocation import can_invoke
from node.models import KeptContainer

ListedWork = Deployment | Array

OPEN: Final = "/dms/node/deployment/open"


@dataclass(frozen=True, slots=True)
class ListAction:
    """Stop or Delete, with the behaviors that perform it."""

    verb: str
    participle: str
    success_label: str
    deployment_path: str
    array_path: str
    # Returns why the state of the work rules the action out, or "".
    describe_obstacle: Callable[[ListedWork], str]
    # Returns what else is lost or affected if it is performed on the work with these ids.
    list_warnings: Callable[[Identity, Set[str]], list[str]]

    @property
    def paths(self) -> tuple[str, str]:
        """Both behaviors."""
        return self.deployment_path, self.array_path

    def get_path(self, work: ListedWork) -> str:
        """Return the behavior for this kind of work."""
        return self.array_path if isinstance(work, Array) else self.deployment_path

    def has_access(self, identity: Identity, work: ListedWork) -> bool:
        """Say whether the work is the person's own, or is shared with them for this action."""
        if isinstance(work, Array):
            return not describe_array_access_denial(identity, work, self.array_path)
        return not describe_access_denial(identity, work, self.deployment_path)


def _describe_stop_obstacle(work: ListedWork) -> str:
    if isinstance(work, Deployment) and work.paused:
        return ""
    if _is_terminal(work):
        return "it has ended already"
    return "it is stopping already" if work.stopping else ""


def _describe_deletion_obstacle(work: ListedWork) -> str:
    if _is_terminal(work):
        return ""
    return "it is still stopping" if work.stopping else "it has not ended; stop it first"


def _is_terminal(work: ListedWork) -> bool:
    return work.ended if isinstance(work, Array) else work.status in states.TERMINAL


def _list_deletion_warnings(identity: Identity, keys: Set[str]) -> list[str]:
    deployments = Deployment.objects.filter(pk__in=keys)
    keeping = deployments.filter(pk__in=KeptContainer.objects.values("deployment_id")).values_list(
        "name", flat=True
    )
    unfetched = [
        (deployment.name, describe_unfetched_results(deployments.filter(pk=deployment.pk)))
        for deployment in deployments.filter(build_only_copy_filter()).only("name")
    ] + [
        (array.name, describe_unfetched_results(Deployment.objects.filter(series=array.series)))
        for array in Array.objects.filter(pk__in=keys).only("name")
    ]
    return [
        *(f"{name} loses {results}" for name, results in unfetched if results),
        *(f"what {name} wrote outside volumes is deleted" for name in keeping),
        *preview_deletion(identity, keys),
    ]


STOP: Final = ListAction(
    verb="stop",
    participle="stopped",
    success_label="Stopping",
    deployment_path="/dms/node/deployment/shutdown",
    array_path="/dms/node/deployment/array/cancel",
    describe_obstacle=_describe_stop_obstacle,
    list_warnings=preview_stop,
)
DELETE: Final = ListAction(
    verb="delete",
    participle="deleted",
    success_label="Deleted",
    deployment_path="/dms/node/deployment/delete",
    array_path="/dms/node/deployment/array/delete",
    describe_obstacle=_describe_deletion_obstacle,
    list_warnings=_list_deletion_warnings,
)


@dataclass(frozen=True, slots=True)
class SelectedWork:
    """A selected row. `refusal` says why the action leaves it alone."""

    work: ListedWork
    state: str
    refusal: str


def load_selection(identity: Identity, action: ListAction, keys: Sequence[str]) -> list[SelectedWork]:
    """Return the visible work with these ids. The newest is first, so a job stops before the one that it waits for."""
    deployments = select_list_columns(list_deployments(identity).filter(pk__in=keys))
    rows: list[tuple[ListedWork, str]] = [(deployment, deployment.shown) for deployment in deployments]
    rows += [
        (line.array, line.shown) for line in list_array_lines(arrays_visible_to(identity).filter(pk__in=keys))
    ]
    selection = []
    for work, state in sorted(rows, key=lambda row: row[0].created_at, reverse=True):
        allowed = can_invoke(identity, action.get_path(work)) and action.has_access(identity, work)
        refusal = action.describe_obstacle(work) if allowed else f"you may not {action.verb} it"
        selection.append(SelectedWork(work, state, refusal))
    return selection


@dataclass(frozen=True, slots=True)
class RowActions:
    """The actions that one row offers to the person."""

    open_url: str
    stoppable: bool
    selectable: bool


def build_row_actions(identity: Identity, rows: Sequence[DeploymentRow | ArrayLine]) -> dict[str, RowActions]:
    """Return the actions of each deployment and array, by its id."""
    permitted = {path for path in (OPEN, *STOP.paths, *DELETE.paths) if can_invoke(identity, path)}
    openable = {
        row.deployment.pk: row.deployment
        for row in rows
        if isinstance(row, DeploymentRow)
        and (row.running or not row.lost)
        and not describe_access_denial(identity, row.deployment, OPEN)
    }
    urls = _find_open_urls(openable) if OPEN in permitted else {}
    actions = {}
    for row in rows:
        work = row.array if isinstance(row, ArrayLine) else row.deployment
        may_stop, may_delete = (
            action.get_path(work) in permitted and action.has_access(identity, work)
            for action in (STOP, DELETE)
        )
        actions[work.pk] = RowActions(
            open_url=urls.get(work.pk, ""),
            stoppable=may_stop and not STOP.describe_obstacle(work),
            selectable=may_stop or may_delete,
        )
    return actions


def _find_open_urls(deployments: Mapping[str, Deployment]) -> dict[str, str]:
    """Return the address of the first web port of each. A service that depends on others is their front."""
    instances = list(
        Allocation.objects.filter(deployment__in=list(deployments), current=True, node__lost_at=None)
        .exclude(exposed="")
        .annotate(copy_of=KT("spec__copy_of"))
        .defer("spec")
    )
    asleep = {key for key, deployment in deployments.items() if deployment.asleep_at}
    ports = PROBES.list_http_ports(row for row in instances if row.deployment_id not in asleep)
    ports |= PROBES.list_http_ports((row for row in instances if row.deployment_id in asleep), asleep=True)
    urls: dict[str, str] = {}
    for instance in sorted(instances, key=lambda row: -row.level):
        key = instance.deployment_id
        if key not in urls and ports.get(instance.pk):
            route = f"{instance.ensemble_node}.{instance.copy_of or instance.name}"
            urls[key] = reverse("open-port", args=[key, route, ports[instance.pk][0]])
    return urls
