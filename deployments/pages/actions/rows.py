"""The buttons of each row of a list, in a number of queries that does not grow with the rows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from django.db.models.fields.json import KT
from django.urls import reverse

from capabilities.models import Identity
from deployments.addresses.probes import PROBES
from deployments.arrays.pages.lines import ArrayLine
from deployments.models import Allocation, Deployment
from deployments.pages.actions.selection import DELETE, STOP
from deployments.pages.listing import DeploymentRow
from deployments.selectors import describe_access_denial
from node.actors.invocation import can_invoke

OPEN: Final = "/dms/node/deployment/open"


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
