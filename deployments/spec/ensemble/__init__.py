"""Read ensembles: from YAML or JSON to a typed and checked description of workloads.

parsed = parse(text)            # never raises; every error with path, line, column and hint
ensemble = parsed.required()    # or the Refusal `invalid_ensemble`
ensemble_document(ensemble)     # the V1 JSON; ensemble_of reads it back
levels(ensemble)                # {allocation: level} by depends_on
"""

from deployments.spec.ensemble.graph import Cycle, levels
from deployments.spec.ensemble.model import (
    AllocationSpec,
    EdgeSpec,
    Ensemble,
    NodeSpec,
    PortSpec,
    ResourceSpec,
    VolumeSpec,
)
from deployments.spec.ensemble.parse import Parsed, parse, parse_document
from deployments.spec.ensemble.problems import Problem

__all__ = [
    "AllocationSpec",
    "Cycle",
    "EdgeSpec",
    "Ensemble",
    "NodeSpec",
    "Parsed",
    "PortSpec",
    "Problem",
    "ResourceSpec",
    "VolumeSpec",
    "levels",
    "parse",
    "parse_document",
]
