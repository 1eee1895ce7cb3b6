"""The policies for the instances of an allocation: how updates replace them, and how their number scales."""

from dataclasses import dataclass
from typing import Final, Self

from deployments.ensemble import limits
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import FieldType, Spec, declare_field

# Whether a new instance starts beside the one that it replaces, or after its end.
START_FIRST, STOP_FIRST = "start-first", "stop-first"
# The answers to a new instance that does not get ready.
ROLLBACK, PAUSE, CONTINUE = "rollback", "pause", "continue"
LONGEST_S: Final = 86_400

_REPLICAS_MAX: Final = limits.SERVICE_REPLICAS.most


def _read_ratio(reader: FieldReader, key: str) -> float:
    ratio = reader.read_number(key) or 0
    if not 0 <= ratio <= 1:
        reader.error(key, "must be a number from 0 to 1", "0.25 lets one replica of four fail")
    return float(ratio)


@dataclass(frozen=True)
class UpdateSpec(Spec):
    """The members are those of Compose's `update_config`. An empty `order` means start-first where that is safe."""

    WHAT = "update"

    order: str = declare_field(
        field_types.choice_with_default((START_FIRST, STOP_FIRST)),
        "whether the new instance starts beside the old one, or after it",
    )
    parallelism: int = declare_field(
        field_types.number(0, limits.PROJECT_REPLICAS.most, default=1),
        "the number of replicas that are replaced at a time; 0 means all",
        always=True,
    )
    delay_ns: int = declare_field(
        field_types.duration_with_default(
            "the delay between two batches of replicas", zero=True, max_s=LONGEST_S
        ),
        key="delay",
    )
    monitor_ns: int = declare_field(
        field_types.duration_with_default(
            "how long a new instance has to stay up", zero=True, max_s=LONGEST_S
        ),
        key="monitor",
    )
    failure_action: str = declare_field(
        field_types.choice_with_default((ROLLBACK, PAUSE, CONTINUE), ROLLBACK),
        "what happens when new instances fail",
        always=True,
    )
    max_failure_ratio: float = declare_field(
        FieldType({"type": "number", "minimum": 0, "maximum": 1}, 0.0, _read_ratio, field_types.load_number),
        "the share of the replicas that may fail",
    )

    @property
    def delay_s(self) -> float:
        """The pause after a copy is up, before the next one is replaced."""
        return self.delay_ns / 1e9

    @property
    def monitor_s(self) -> float:
        """The time for which a new instance has to stay up before the update counts as done."""
        return self.monitor_ns / 1e9


@dataclass(frozen=True)
class RollbackSpec(UpdateSpec):
    """An update that goes back cannot go back once more."""

    WHAT = "rollback"

    failure_action: str = declare_field(
        field_types.choice_with_default((PAUSE, CONTINUE), PAUSE),
        "what happens when new instances fail",
        always=True,
    )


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
