"""Read ensembles: from YAML or JSON to a typed and checked description of workloads.

parsed = parse(text)            # never raises; every error with path, line, column and hint
ensemble = parsed.required()    # or the Refusal `invalid_ensemble`
serialize_ensemble(ensemble)     # the V1 JSON; ensemble_of reads it back
levels(ensemble)                # {allocation: level} by depends_on
"""

from deployments.spec.ensemble.graph import DependencyCycleError, compute_start_levels
from deployments.spec.ensemble.model import (
    AllocationSpec,
    EdgeSpec,
    Ensemble,
    NodeSpec,
    PortSpec,
    ResourceSpec,
    VolumeSpec,
)
from deployments.spec.ensemble.parse import EnsembleParseResult, parse_ensemble, parse_ensemble_document
from deployments.spec.ensemble.problems import Problem

__all__ = [
    "AllocationSpec",
    "DependencyCycleError",
    "EdgeSpec",
    "Ensemble",
    "NodeSpec",
    "EnsembleParseResult",
    "PortSpec",
    "Problem",
    "ResourceSpec",
    "VolumeSpec",
    "compute_start_levels",
    "parse_ensemble",
    "parse_ensemble_document",
]
