"""How the instances of an allocation are replaced: by an update, and by one that goes back."""

from dataclasses import dataclass
from typing import Final

from deployments.ensemble import limits
from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.reader import FieldReader
from deployments.ensemble.fields.records import FieldType, Spec, declare_field

# Whether a new instance starts beside the one that it replaces, or after its end.
START_FIRST, STOP_FIRST = "start-first", "stop-first"
# The answers to a new instance that does not get ready.
ROLLBACK, PAUSE, CONTINUE = "rollback", "pause", "continue"
LONGEST_S: Final = 86_400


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
