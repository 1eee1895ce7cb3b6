"""The bounds within which the site chooses the number of a service's copies, and the load that one copy should have."""

from dataclasses import dataclass
from typing import Final, Self

from deployments.ensemble import limits
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import Spec, declare_field

_REPLICAS_MAX: Final = limits.SERVICE_REPLICAS.most


@dataclass(frozen=True)
class AutoscaleSpec(Spec):
    """Copies by load. The last copy of a service with `min: 0` ends when its deployment falls asleep."""

    WHAT, REQUIRED = "autoscale", ("max",)

    min: int = declare_field(
        field_types.number(0, _REPLICAS_MAX, default=1),
        "the minimum number of replicas; 0 scales to zero",
        always=True,
    )
    max: int = declare_field(
        field_types.number(1, _REPLICAS_MAX, required="the maximum number of replicas, such as 4"),
        "the maximum number of replicas",
    )
    requests: int = declare_field(
        field_types.number(1, 100_000), "the target number of concurrent requests per replica"
    )
    cpu: int = declare_field(
        field_types.number(1, 90), "the target CPU usage per replica, in percent of its cores"
    )
    shrink_after_ns: int = declare_field(
        field_types.duration_with_default(
            "how long the load must stay low before replicas are removed",
            example="5m",
            max_s=86_400,
            default_s=300,
        ),
        key="shrink_after",
    )

    def check_and_normalize(self, reader: FieldReader) -> Self:
        if 0 < self.max < self.min:
            reader.error("min", f"min is more than max, which is {self.max}", "lower min, or raise max")
        if (reader.find("requests") is None) == (reader.find("cpu") is None):
            hint = "write `requests: 4` for a service with HTTP, or else `cpu: 70`"
            reader.error("cpu" if self.cpu else "requests", "it needs either `requests` or `cpu`", hint)
        return self

    @property
    def shrink_after_s(self) -> float:
        """The time for which fewer copies have to suffice."""
        return self.shrink_after_ns / 1e9

    def clamp_replicas(self, replicas: int) -> int:
        """Return the nearest number of copies that the service may have while it is awake."""
        return min(max(replicas, self.min, 1), self.max)
