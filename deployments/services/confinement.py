"""The refusal of options that a node does not allow to an owner."""

from __future__ import annotations

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.rules.confinement import allowances_missing, allowances_needed, ensemble_violations
from deployments.services.stop import ADVANCE as ADVANCE
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import Ensemble
from node.allowance.services import build_allowance_hint, load_allowance_names
from node.models import Node


def refuse_forbidden(ensemble: Ensemble, node: Node, owner: Identity) -> None:
    """Raise Refusal if the ensemble has options that the node does not allow to this owner."""
    if not allowances_needed(document := ensemble_document(ensemble)):
        return
    given = load_allowance_names(node, owner)
    if reasons := ensemble_violations(document, given, build_allowance_hint(node, owner)):
        missing = allowances_missing(document, given)
        several = f"{owner} needs {len(missing)} allowances on {node.name} for this"
        raise Refusal(
            "confinement",
            several if len(missing) > 1 else f"{reasons[0].path}: {reasons[0].message}",
            status=403,
            hint=reasons[0].hint,
            reasons=tuple(reasons),
        )
