"""Decides whether containers get Docker's default rights or the tight set.

The node decides when it places an instance, and the row keeps the answer. So neither an upgrade nor a changed
preference surprises a version that runs. Only a withdrawn allowance reaches it, at its next start.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from capabilities.models import Identity
from deployments.lifecycle.rights.rules import Rights, tight_warning
from deployments.models import Deployment
from deployments.spec.ensemble.problems import Problem
from node.allowance.rules import DEFAULT_RIGHTS
from node.allowance.services import build_allowance_hint, build_guest_allowance_hint, load_allowance_names
from node.capability.rules.preferences import CONTAINER_RIGHTS, TIGHT
from node.models import Node


def rights_on(node: Node, owner: Identity) -> Rights:
    """Return the set that a node of this site gives to new containers of an owner."""
    if owner.kind == Identity.Kind.USER and node.preferences.get(CONTAINER_RIGHTS) != TIGHT:
        return Rights.DEFAULT
    return Rights.ALLOWED if DEFAULT_RIGHTS in load_allowance_names(node, owner) else Rights.TIGHT


def rights_placed(deployment: Deployment, nodes: Iterable[Node]) -> dict[Node, Rights]:
    """Return the set for new instances on each node of this site. A version that had the tight set keeps it."""
    own = {node for node in nodes if not node.site}
    if own and (deployment.attempt > 1 or deployment.site):
        before = deployment.instances.filter(version=deployment.version_id, node__site="")
        tight = before.filter(rights__in=[Rights.EARLIER, Rights.TIGHT]).values_list("rights", flat=True)
        if (kept := tight.first()) is not None:
            return dict.fromkeys(own, Rights(kept))
    return {node: rights_on(node, deployment.owner) for node in own}


def tight_warnings(nodes: Collection[Node], owner: Identity) -> list[Problem]:
    """Return a warning for each of these nodes, which give the tight set to the owner's containers."""
    return [
        tight_warning(
            node.name,
            build_guest_allowance_hint(node.name) if node.site else build_allowance_hint(node, owner),
        )
        for node in sorted(nodes, key=lambda node: node.name)
    ]
