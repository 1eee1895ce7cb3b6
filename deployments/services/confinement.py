"""The refusal of options that a node does not allow to an owner."""

from __future__ import annotations

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.document import ensemble_document
from deployments.ensemble.model import Ensemble
from deployments.rules.confinement import allowances_needed, ensemble_violations
from deployments.services.stop import ADVANCE as ADVANCE
from node.allowance.services import allowed_to, way_to
from node.models import Node


def refuse_forbidden(ensemble: Ensemble, node: Node, owner: Identity) -> None:
    """Raise Refusal if the ensemble has options that the node does not allow to this owner."""
    if not allowances_needed(document := ensemble_document(ensemble)):
        return
    reasons = ensemble_violations(document, allowed_to(node, owner), way_to(node, owner))
    if reasons:
        raise Refusal(
            "confinement",
            f"{reasons[0].path}: {reasons[0].message}",
            status=403,
            hint=reasons[0].hint,
            reasons=tuple(reasons),
        )
