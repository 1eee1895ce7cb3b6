"""Images that a person may see, and what uses them."""

from collections.abc import Sequence
from uuid import UUID

from django.db.models import CharField, OuterRef, Q, QuerySet, Subquery, Value
from django.db.models.functions import Concat

from capabilities.models import Identity
from capabilities.people.services import list_team_ids
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from deployments.ensemble.model import AllocationSpec
from deployments.ensemble.workload.build import BUILD
from deployments.ensemble.workload.model import Workload
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.images import PinnedImage, derive_image_name
from deployments.rules.storage_consumers import StorageConsumers
from deployments.selectors import describe_team_share_denial, visible_to
from deployments.versions.pending_work import (
    PlannedWork,
    iter_planned_work,
    iter_unplaced_allocations,
)
from node.images.rules import resolve_image_ids
from node.machines.rules.executors import list_executor_names
from node.machines.rules.instances import to_public_allocation_id
from node.models import Image, KeptContainer, Node
from node.volumes.person_keys import build_keeper_id


def images_visible_to(identity: Identity) -> QuerySet[Image]:
    """Return the images that the site pulled for this identity or its teams. Administrators see all images.

    The team of an image is the one with which the deployment that brought it is shared now. Each row has its name as
    `team`.
    """
    shared = Deployment.objects.filter(team__isnull=False, delete_wanted=False)
    named = Concat("team__organisation__name", Value("/"), "team__name")
    team = shared.filter(pk=OuterRef("pulled_for")).values_list(named)
    rows: QuerySet[Image] = Image.objects.annotate(team=Subquery(team, output_field=CharField()))  # type: ignore[no-redef]
    rows = rows.filter(delete_wanted=False).select_related("node", "owner")
    if get_scoped_deployment_id(identity):
        return rows.none()
    if can_see_all_deployments(identity):
        return rows
    of_teams = shared.filter(team__in=list_team_ids(identity)).values("pk")
    return rows.filter(Q(owner=identity) | Q(pulled_for__in=of_teams))


def require_image_permission(identity: Identity, image: Image, path: str) -> None:
    """Raise Refusal unless the share and the identity's role in the team include the behavior `path`."""
    if image.owner_id == identity.pk or can_see_all_deployments(identity):
        return
    deployment = Deployment.objects.filter(pk=image.pulled_for).first()
    if (
        reason := describe_team_share_denial(identity, deployment, path)
        if deployment
        else f"it belongs to {image.owner}"
    ):
        raise Refusal(
            "not_authorized",
            f"{identity} may not invoke {path} on the image {image}: {reason}",
            status=403,
            hint=f"ask {image.owner} to share more, or an admin of the organisation for another role in the team",
            capability=path,
        )


def list_container_image_executors() -> list[str]:
    """Return the names of the executors whose images lie in a node's container engine."""
    return list_executor_names(lambda abilities: abilities.uses_container_images)


def list_images_in_use(node: Node) -> set[str]:
    """Return the names of the images that allocations on the node use until they end."""
    rows = Allocation.objects.filter(node=node, executor__in=list_container_image_executors()).exclude(
        status__in=states.ALLOCATION_TERMINAL
    )
    return list_instance_images(rows)


def list_instance_images(rows: QuerySet[Allocation]) -> set[str]:
    """Return the ids of the images that these instances have, and the names of those that they will get."""
    names = rows.order_by().values_list("image", "spec__execution__params__image").distinct()
    return {PinnedImage.parse(recorded).image_id or str(name) for recorded, name in names} | set(
        _derive_built_names(rows).values()
    )


def list_pending_images(node: Node) -> set[str]:
    """Return the names of the images that waiting and later work will use if it comes to the node."""
    waiting = {
        _get_docker_image(pending.spec) for pending in iter_unplaced_allocations() if pending.can_run_on(node)
    }
    return waiting.union(*(_list_planned_images(node, pending) for pending in iter_planned_work())) - {""}


def _list_planned_images(node: Node, work: PlannedWork) -> set[str]:
    possible = (
        node_spec for node_spec in work.ensemble.nodes.values() if node_spec.peer in ("", node.peer_id)
    )
    return {
        _get_docker_image(work.ensemble.allocations[name])
        for node_spec in possible
        for name in node_spec.allocations
    }


def _get_docker_image(spec: AllocationSpec) -> str:
    return spec.workload.image if spec.abilities.uses_container_images else ""


def _derive_built_names(rows: QuerySet[Allocation]) -> dict[str, str]:
    """Return the names of the images that nodes build for allocations."""
    fields = ("pk", "deployment_id", "node__identity__did", "owner__did", "deployment__person")
    return {
        pk: derive_image_name(
            Workload.from_params(params),
            node=node,
            owner=build_keeper_id(owner, person),
            deployment=deployment,
        )
        for pk, deployment, node, owner, person, params in rows.filter(
            spec__execution__params__has_key=BUILD
        ).values_list(*fields, "spec__execution__params")
    }


def collect_image_references(images: Sequence[Image], identity: Identity) -> dict[int, StorageConsumers]:
    """Return what uses each image now, in a kept container, or later, as far as `identity` may see it."""
    whole = can_see_all_deployments(identity)
    references = {
        row.pk: StorageConsumers(containers=list(row.containers))
        if whole
        else StorageConsumers(others=len(row.containers))
        for row in images
    }
    nodes: dict[UUID, dict[str, Image]] = {}
    for row in images:
        nodes.setdefault(row.node_id, {})[row.image_id] = row
    rows = Allocation.objects.filter(node__in=list(nodes), executor__in=list_container_image_executors())
    kept = Q(pk__in=KeptContainer.objects.values("allocation_id"))
    rows = rows.filter(~Q(status__in=states.ALLOCATION_TERMINAL) | kept).order_by("pk")
    built = _derive_built_names(rows)
    names = rows.values_list("pk", "deployment_id", "node_id", "image", "spec__execution__params__image")
    lines = [
        (pk, deployment, node_id, PinnedImage.parse(recorded).image_id or built.get(pk, name))
        for pk, deployment, node_id, recorded, name in names
    ]
    machines = {row.node for row in images}
    lines += [
        (pending.key, pending.deployment_id, node.pk, _get_docker_image(pending.spec))
        for pending in iter_unplaced_allocations()
        for node in machines
        if pending.can_run_on(node)
    ]
    seen = dict(visible_to(identity).filter(pk__in={line[1] for line in lines}).values_list("pk", "name"))
    for pk, deployment, node_id, reference in lines:
        node_images = nodes[node_id]
        for key in resolve_image_ids(
            [str(reference)], {name: row.names for name, row in node_images.items()}
        ):
            if deployment in seen:
                references[node_images[key].pk].allocations.append(to_public_allocation_id(pk))
                references[node_images[key].pk].deployments[to_public_allocation_id(pk)] = seen[deployment]
            else:
                references[node_images[key].pk].others += 1
    # An update has instances, or waits for their places.
    for work in (pending for pending in iter_planned_work() if not isinstance(pending.by, Deployment)):
        for node in machines:
            node_images = nodes[node.pk]
            for key in resolve_image_ids(
                _list_planned_images(node, work), {name: row.names for name, row in node_images.items()}
            ):
                if whole or work.by.owner_id == identity.pk:
                    references[node_images[key].pk].later.append(str(work))
                else:
                    references[node_images[key].pk].others += 1
    return references
