"""The reasons for which a node declines work that needs a firewall."""

from collections.abc import Sequence
from typing import Final

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from node.firewall.selectors import get_firewall_status, resolve_owner_egress
from node.machines.rules.executors import get_abilities
from node.models import Node

CHECK: Final = "firewall"


def list_firewall_decline_reasons(
    node: Node, owner: Identity, executors: Sequence[tuple[str, str]], *, sealed: bool
) -> list[Reason]:
    """Return why the node cannot guard work with these executors, each given with its path in the ensemble.

    `sealed`: the ensemble has `egress`, which the node's owner cannot waive. A node that has not proved its
    firewall yet declines nothing, because its executor starts no guarded work before the proof.
    """
    status = get_firewall_status(node)
    for name, path in executors:
        abilities = get_abilities(name)
        bypasses_firewall = abilities.accepts_connections and not abilities.is_behind_firewall
        if bypasses_firewall and (
            sealed or (not status.waived and resolve_owner_egress(node, owner).guarded)
        ):
            message = f"the firewall cannot guard the executor {name}"
            return [Reason(CHECK, message, path, hint="use the executor docker")]
    paths = [
        path
        for name, path in executors
        if get_abilities(name).is_behind_firewall and node.executors.get(name, {}).get("available")
    ]
    if not status.absent or not paths:
        return []
    if sealed:
        hint = "leave `egress` out, or deploy to a machine whose firewall holds"
        return [
            Reason(CHECK, "this machine has no firewall that could close the way out", "egress", hint=hint)
        ]
    if status.waived or not resolve_owner_egress(node, owner).guarded:
        return []
    # The cause is the owner's business: it would tell a guest where the machine is weak.
    hint = f"{DMS} doctor on {node.name} tells its owner why"
    return [Reason(CHECK, "the firewall of this machine does not hold", paths[0], hint=hint)]
