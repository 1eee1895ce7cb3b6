"""The bounds within which the site chooses the number of a service's copies, and the load that one copy should have."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Self

from deployments.spec.ensemble import limits
from deployments.spec.ensemble.members import forms
from deployments.spec.ensemble.members.fields import Fields
from deployments.spec.ensemble.members.records import Spec, member

_COPIES_MAX: Final = limits.SERVICE_COPIES.most


@dataclass(frozen=True)
class AutoscaleSpec(Spec):
    """Copies by load. The last copy of a service with `min: 0` ends when its deployment falls asleep."""

    WHAT, REQUIRED = "autoscale", ("max",)

    min: int = member(forms.number(0, _COPIES_MAX, default=1), "the fewest copies; 0: it sleeps", always=True)
    max: int = member(forms.number(1, _COPIES_MAX, required="the most copies, such as 4"), "the most copies")
    requests: int = member(forms.number(1, 100_000), "the requests in flight that one copy should have")
    cpu: int = member(forms.number(1, 90), "the percent of its cores that one copy should use")
    shrink_after_ns: int = member(
        forms.period("how long fewer copies have to suffice", example="5m", most_s=86_400, default_s=300),
        key="shrink_after",
    )

    def checked(self, written: Fields) -> Self:
        if 0 < self.max < self.min:
            written.error("min", f"min is more than max, which is {self.max}", "lower min, or raise max")
        if (written.find("requests") is None) == (written.find("cpu") is None):
            hint = "write `requests: 4` for a service with HTTP, or else `cpu: 70`"
            written.error("cpu" if self.cpu else "requests", "it needs either `requests` or `cpu`", hint)
        return self

    @property
    def shrink_after_s(self) -> float:
        """The time for which fewer copies have to suffice."""
        return self.shrink_after_ns / 1e9

    def bounded(self, copies: int) -> int:
        """Return the nearest number of copies that the service may have while it is awake."""
        return min(max(copies, self.min, 1), self.max)
