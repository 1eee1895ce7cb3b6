"""Images that a person may see, and what uses them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.people.services import team_ids, team_lacks
from capabilities.rules.refusal import Refusal
from capabilities.services import bound_to, sees_all
from deployments.ensemble.members.container import BUILD
from deployments.image.rules import image_of
from deployments.models import Allocation
from deployments.rules import states
from deployments.selectors import allocations_visible_to
from node.image.rules import asked_for
from node.models import Image, Node
from node.volume.people import keeper


@dataclass(slots=True)
class Users:
    """The users of an image: the allocations and containers that a person may see, and the number of the others."""

    allocations: list[str] = field(default_factory=list)
    containers: list[str] = field(default_factory=list)
    others: int = 0

    def __bool__(self) -> bool:
        return bool(self.allocations or self.containers or self.others)


def images_visible_to(identity: Identity) -> QuerySet[Image]:
    """Return the images that the site pulled for this identity or its teams. Administrators see all images."""
    rows = Image.objects.filter(delete_wanted=False).select_related("node", "owner", "team__organisation")
    if bound_to(identity):
        return rows.none()
    return rows if sees_all(identity) else rows.filter(Q(owner=identity) | Q(team__in=team_ids(identity)))


def demand_on_image(identity: Identity, image: Image, path: str) -> None:
    """Raise Refusal if the identity's role in the image's team lacks the capability `path`."""
    if image.team_id is None or image.owner_id == identity.pk or sees_all(identity):
        return
    if why := team_lacks(identity, image.team_id, path):
        raise Refusal(
            "not_authorized",
            f"{identity} may not invoke {path} on the image {image}: {why}",
            status=403,
            hint=f"ask an admin of the organisation for a role in the team that includes {path}",
            capability=path,
        )


def images_used_on(node: Node) -> set[str]:
    """Return the names of the images that allocations on the node use until they end."""
    rows = Allocation.objects.filter(node=node, executor="docker").exclude(
        status__in=states.ALLOCATION_TERMINAL
    )
    names = rows.order_by().values_list("spec__execution__params__image", flat=True).distinct()
    return {*map(str, names), *_built(rows).values()}


def _built(rows: QuerySet[Allocation]) -> dict[str, str]:
    """Return the names of the images that nodes build for allocations."""
    fields = ("pk", "deployment_id", "node__identity__did", "owner__did", "deployment__person")
    return {
        pk: image_of(params, node=node, owner=keeper(owner, person), deployment=deployment)
        for pk, deployment, node, owner, person, params in rows.filter(
            spec__execution__params__has_key=BUILD
        ).values_list(*fields, "spec__execution__params")
    }


def users_of(images: Sequence[Image], identity: Identity) -> dict[int, Users]:
    """Return what uses each image now, as far as `identity` may see it."""
    whole = sees_all(identity)
    found = {
        row.pk: Users(containers=list(row.containers)) if whole else Users(others=len(row.containers))
        for row in images
    }
    nodes: dict[object, dict[str, Image]] = {}
    for row in images:
        nodes.setdefault(row.node_id, {})[row.image_id] = row
    rows = Allocation.objects.filter(node__in=list(nodes), executor="docker")
    rows = rows.exclude(status__in=states.ALLOCATION_TERMINAL).order_by("pk")
    built = _built(rows)
    names = rows.values_list("pk", "node_id", "spec__execution__params__image")
    lines = [(pk, node_id, built.get(pk, reference)) for pk, node_id, reference in names]
    seen = set(
        allocations_visible_to(identity)
        .filter(pk__in=[pk for pk, _, _ in lines])
        .values_list("pk", flat=True)
    )
    for pk, node_id, reference in lines:
        there = nodes[node_id]
        for key in asked_for([str(reference)], {name: row.names for name, row in there.items()}):
            if pk in seen:
                found[there[key].pk].allocations.append(pk)
            else:
                found[there[key].pk].others += 1
    return found
