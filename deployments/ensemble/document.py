"""The V1 JSON of an ensemble, which is stored and travels to other sites."""

from collections.abc import Iterable, Mapping
from typing import Any

from deployments.ensemble.model import Ensemble, Timing, VolumeSpec


def serialize_ensemble(ensemble: Ensemble) -> dict[str, Any]:
    """Return `{"V1": {...}}` with those optional members that are set."""
    return {"V1": ensemble.document() | ensemble.timing.document()}


def deserialize_ensemble(document: Mapping[str, object]) -> Ensemble:
    """Return the ensemble of a V1 document (with or without the `V1` around it). Raise ValueError for another one."""
    body = document.get("V1", document)
    try:
        return Ensemble.load(body, timing=Timing.load(body))
    except (KeyError, TypeError, AttributeError, ArithmeticError, ValueError) as error:
        raise ValueError(f"not a V1 ensemble document: {type(error).__name__}: {error}") from None


def deserialize_volumes(items: Iterable[object] | None) -> tuple[VolumeSpec, ...]:
    """Return the volumes of an allocation's member `volume`, for a query that reads only that."""
    return tuple(map(VolumeSpec.load, items or ()))
