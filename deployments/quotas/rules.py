"""Quotas: the limits, their use, and which limits a new deployment would exceed.

The resources of a deployment count from its submission until its end, even while it waits in the queue or starts. A
waiting deployment can therefore never exceed the quota later. A successor and its predecessors never run at once, so
the larger of them counts.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Final, Self

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, describe_value
from capabilities.rules.times import parse_span_seconds
from deployments.rules.demand import Demand
from node.machines.rules.quantities import format_byte_size, format_cores, parse_bytes, parse_centicores

UNLIMITED: Final = -1
RUNTIME_MAX_S: Final = 100 * 365 * 86_400.0  # longer times would lead to dates beyond the calendar


@dataclass(frozen=True, slots=True)
class QuotaAmounts:
    """The total use of an account: its unfinished deployments, and the disk of its volumes and kept containers."""

    deployments: int = 0
    cpu_centicores: int = 0
    ram_bytes: int = 0
    disk_bytes: int = 0
    gpus: int = 0

    def __add__(self, other: QuotaAmounts) -> QuotaAmounts:
        """Return the sum of both."""
        return QuotaAmounts(
            *(getattr(self, item.name) + getattr(other, item.name) for item in fields(QuotaAmounts))
        )

    def __or__(self, other: QuotaAmounts) -> QuotaAmounts:
        """Return the larger of both for each resource."""
        return QuotaAmounts(
            *(max(getattr(self, item.name), getattr(other, item.name)) for item in fields(QuotaAmounts))
        )

    @classmethod
    def from_demand(cls, demand: Demand) -> Self:
        """Return the resources that one deployment needs, with its standbys."""
        parts = (*demand.parts, *demand.spare)
        return cls(
            1,
            sum(part.cpu_centicores for part in parts),
            sum(part.ram_bytes for part in parts),
            sum(part.disk_bytes for part in parts),
            sum(len(part.gpus) for part in parts),
        )


@dataclass(frozen=True, slots=True)
class AccountLimits:
    """The limits of one account. None: the limit for everybody applies; UNLIMITED: no limit, whatever that one is."""

    deployments: int | None = None
    cpu_centicores: int | None = None
    ram_bytes: int | None = None
    disk_bytes: int | None = None
    gpus: int | None = None
    running_time_s: int | None = None

    def with_defaults(self, everybody: AccountLimits) -> AccountLimits:
        """Return the limits that apply: these ones, or else those of `everybody`. None means no limit."""
        values = {}
        for item in fields(AccountLimits):
            own, common = getattr(self, item.name), getattr(everybody, item.name)
            value = common if own is None else own
            values[item.name] = None if value is None or value < 0 else value
        return AccountLimits(**values)

    def __bool__(self) -> bool:
        """Return whether there is any limit."""
        return any(getattr(self, item.name) is not None for item in fields(AccountLimits))

    def words(self) -> list[str]:
        """Return each limit as text, such as `4 cores` or `16 GiB of memory`."""
        values = [(kind, getattr(self, kind.field)) for kind in KINDS]
        return [kind.describe_amount(value) for kind, value in values if value is not None]

    def document(self) -> dict[str, int | None]:
        """Return the limits under the names of their fields."""
        return {item.name: getattr(self, item.name) for item in fields(AccountLimits)}


@dataclass(frozen=True, slots=True)
class LimitKind:
    """One kind of limit: its name for people, and how its amounts are parsed and shown."""

    field: str
    noun: str

    def format_amount(self, value: int) -> str:
        """Return an amount as text."""
        if self.field == "cpu_centicores":
            return format_cores(value)
        if self.field.endswith("_bytes"):
            return format_byte_size(value)
        unit = "s" if self.field == "running_time_s" else self.noun if value != 1 else self.noun.rstrip("s")
        return f"{value} {unit}"

    def describe_amount(self, value: int) -> str:
        """Return an amount with its noun."""
        if self.field == "running_time_s":
            return f"{value / 3600:g} hours for one deployment"
        return (
            f"{self.format_amount(value)} of {self.noun}"
            if self.field.endswith("_bytes")
            else self.format_amount(value)
        )

    def format_usage(self, used: int, limit: int | None) -> str:
        """Return as text how much of a limit is used."""
        if limit is None or limit < 0:
            return f"{self.format_amount(used)}, no limit"
        counted = self.field in {"deployments", "gpus"}
        return f"{used if counted else self.format_amount(used)} of {self.format_amount(limit)}"

    def parse_limit(self, value: object) -> int | None:
        """Parse a limit as people write it; None for `default`. Raises ValueError with the reason."""
        text = str(value).strip().lower()
        if text == "default":
            return None
        if text == "unlimited":
            return UNLIMITED
        if self.field == "cpu_centicores":
            return parse_centicores(value, self.noun)
        if self.field.endswith("_bytes"):
            return parse_bytes(value, self.noun)
        if self.field == "running_time_s" and (span := parse_span_seconds(text)) is not None:
            text = str(math.ceil(span))
        if not text.isascii() or not text.isdecimal() or len(text) > 15:
            raise ValueError(
                f"{self.noun} {describe_value(value)} is not a whole number, `unlimited` or `default`"
            )
        if self.field == "running_time_s" and int(text) > RUNTIME_MAX_S:
            raise ValueError(f"{self.noun} {text} s is more than 100 years: write `unlimited`")
        return int(text)


KINDS: Final = (
    LimitKind("deployments", "deployments"),
    LimitKind("cpu_centicores", "cores"),
    LimitKind("ram_bytes", "memory"),
    LimitKind("disk_bytes", "disk"),
    LimitKind("gpus", "GPUs"),
    LimitKind("running_time_s", "running time"),
)


def list_exceeded_limits(
    limits: AccountLimits,
    used: QuotaAmounts,
    added: QuotaAmounts,
    running_time_s: float | None,
    *,
    volumes_bytes: int = 0,
    kept_bytes: int = 0,
) -> tuple[Reason, ...]:
    """Return one reason, with all numbers, for each limit that `used` and `added` together would exceed.

    `volumes_bytes` and `kept_bytes` are the parts of the used disk space that volumes and kept containers take. Only
    deleting them frees it.
    """
    stored = [
        (volumes_bytes, "volumes", f"delete volumes that you do not need ({DMS} volumes list), "),
        (
            kept_bytes,
            "kept containers",
            f"delete stopped deployments ({DMS} deployments get allocations --sort=-kept_bytes), ",
        ),
    ]
    reasons = []
    for kind in KINDS[:-1]:
        limit: int | None = getattr(limits, kind.field)
        have, more = getattr(used, kind.field), getattr(added, kind.field)
        if limit is None or have + more <= limit or not more:
            continue
        parts = [part for part in stored if part[0] and kind.field == "disk_bytes"]
        places = ", ".join(f"{kind.format_amount(size)} of it in {place}" for size, place, _ in parts)
        where = f" ({places})" if places else ""
        if more > limit:  # ending others would not make room for it
            first = f"request {kind.format_amount(limit)} or less, or " if limit else ""
        else:
            first = "".join(hint for _, _, hint in parts) + "stop a deployment, request less, or "
        reasons.append(
            Reason(
                check=f"quota.{kind.noun.lower()}",
                message=f"quota of {kind.noun}: {kind.format_amount(have)} used{where}, "
                f"{kind.format_amount(more)} wanted, "
                f"{kind.format_amount(limit)} allowed",
                path=kind.field,
                needed=kind.format_amount(more),
                available=kind.format_amount(max(0, limit - have)),
                hint=f"{first}ask an administrator for a higher limit",
            )
        )
    limit = limits.running_time_s
    if limit is not None and running_time_s is not None and running_time_s > limit:
        reasons.append(
            Reason(
                check="quota.running_time",
                message=f"quota of running time: {running_time_s:g} s wanted, {limit} s allowed",
                path="running_time_s",
                needed=f"{running_time_s:g} s",
                available=f"{limit} s",
                hint=f"request {limit} s or less, or omit it: the default is then {limit} s",
            )
        )
    return tuple(reasons)


def parse_quota_limits(requested: Mapping[str, object]) -> tuple[dict[str, int | None], tuple[Reason, ...]]:
    """Return the requested limits by field, and a reason for each one that is invalid."""
    values: dict[str, int | None] = {}
    reasons = []
    for kind in KINDS:
        if requested.get(kind.field) is None:
            continue
        try:
            values[kind.field] = kind.parse_limit(requested[kind.field])
        except ValueError as error:
            reasons.append(Reason("quota", str(error), kind.field, hint="a number, `unlimited` or `default`"))
    return values, tuple(reasons)
