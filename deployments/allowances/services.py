"""The refusal of options that a node does not allow to an owner."""

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.rules.confinement import (
    list_ensemble_violations,
    list_missing_allowances,
    list_needed_allowances,
)
from deployments.services.stop import ADVANCE_TASK as ADVANCE_TASK
from node.allowances.services import build_allowance_hint, load_allowance_names
from node.models import Node


def require_allowed_options(ensemble: Ensemble, node: Node, owner: Identity) -> None:
    """Raise Refusal if the ensemble has options that the node does not allow to this owner."""
    if not list_needed_allowances(document := serialize_ensemble(ensemble)):
        return
    allowances = load_allowance_names(node, owner)
    if reasons := list_ensemble_violations(document, allowances, build_allowance_hint(node, owner)):
        missing = list_missing_allowances(document, allowances)
        several = f"{owner} needs {len(missing)} allowances on {node.name} for this"
        raise Refusal(
            "confinement",
            several if len(missing) > 1 else f"{reasons[0].path}: {reasons[0].message}",
            status=403,
            hint=reasons[0].hint,
            reasons=tuple(reasons),
        )
