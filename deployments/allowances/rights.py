"""Decides whether containers get Docker's default rights or the tight set.

The node decides when it places an instance, and the row keeps the answer. So neither an upgrade nor a changed
preference surprises a version that runs. Only a withdrawn allowance reaches it, at its next start.
"""

from collections.abc import Collection, Iterable

from capabilities.models import Identity
from deployments.ensemble.problems import Problem
from deployments.models import Deployment
from deployments.rules.container_rights import ContainerRights, build_restriction_warning
from node.allowances.rules import DEFAULT_RIGHTS
from node.allowances.services import build_allowance_hint, build_guest_allowance_hint, load_allowance_names
from node.models import Node
from node.profile.rules.preferences import CONTAINER_RIGHTS, TIGHT


def resolve_container_rights(node: Node, owner: Identity) -> ContainerRights:
    """Return the set that a node of this site gives to new containers of an owner."""
    if owner.kind == Identity.Kind.USER and node.preferences.get(CONTAINER_RIGHTS) != TIGHT:
        return ContainerRights.DEFAULT
    return (
        ContainerRights.ALLOWED
        if DEFAULT_RIGHTS in load_allowance_names(node, owner)
        else ContainerRights.TIGHT
    )


def assign_container_rights(deployment: Deployment, nodes: Iterable[Node]) -> dict[Node, ContainerRights]:
    """Return the set for new instances on each node of this site. A version that had the tight set keeps it."""
    own = {node for node in nodes if not node.site}
    if own and (deployment.attempt > 1 or deployment.site):
        before = deployment.instances.filter(version=deployment.version_id, node__site="")
        tight = before.filter(rights__in=[ContainerRights.EARLIER, ContainerRights.TIGHT]).values_list(
            "rights", flat=True
        )
        if (kept := tight.first()) is not None:
            return dict.fromkeys(own, ContainerRights(kept))
    return {node: resolve_container_rights(node, deployment.owner) for node in own}


def list_restriction_warnings(nodes: Collection[Node], owner: Identity) -> list[Problem]:
    """Return a warning for each of these nodes, which give the tight set to the owner's containers."""
    return [
        build_restriction_warning(
            node.name,
            build_guest_allowance_hint(node.name) if node.site else build_allowance_hint(node, owner),
        )
        for node in sorted(nodes, key=lambda node: node.name)
    ]
