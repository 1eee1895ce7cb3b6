"""The terms of a contract, under the field names of the original."""

from collections.abc import Iterable, Iterator
from datetime import timedelta
from decimal import Decimal
from enum import StrEnum
from typing import Annotated, Final, Literal

from pydantic import Field

from capabilities.rules.refusal import Reason, Refusal
from deployments.costs.rules.signed_documents import TEXT, Did, Moment
from deployments.costs.rules.spans import DAY_S
from node.actors.rules.message import Message
from node.machines.rules.quantities import format_byte_size, format_cores
from node.machines.rules.resources import Resources
from node.pages.rules.formats import format_count
from node.profile.rules.money import CURRENCY_PATTERN

NS: Final = 10**9
NOTICE_MAX_S: Final = 366 * DAY_S
TERMS_MAX: Final = 10_000
SECONDS: Final = {
    "second": 1,
    "minute": 60,
    "hour": 3_600,
    "day": DAY_S,
    "week": 7 * DAY_S,
    "month": 30 * DAY_S,
}
FEE_PATTERN: Final = r"^[0-9]{1,12}(\.[0-9]{1,8})?$"

Fee = Annotated[str, Field(pattern=FEE_PATTERN, description="A decimal as text, such as 0.05.")]
TimeUnit = Literal["second", "minute", "hour"]
PaymentPeriod = Literal["minute", "hour", "day", "week", "month"]


class Model(StrEnum):
    """The ways to pay."""

    ALLOCATION = "pay_per_allocation"
    DEPLOYMENT = "pay_per_deployment"
    TIME = "pay_per_time_utilization"
    RESOURCES = "pay_per_resource_utilization"
    RENTAL = "fixed_rental"
    PERIODIC = "periodic"


# The fee for each resource, with the words for one of it.
RESOURCE_FEES: Final = {
    "fee_per_cpu_core_per_time_unit": "core",
    "fee_per_ram_gb_per_time_unit": "GiB of memory",
    "fee_per_disk_gb_per_time_unit": "GiB of disk",
    "fee_per_gpu_per_time_unit": "GPU",
}
_CYCLE: Final = ("payment_period", "payment_period_count")
# The members of each model. It needs all of them, except that one fee for a resource is enough.
MODEL_FIELDS: Final = {
    Model.ALLOCATION: ("fees_per_allocation",),
    Model.DEPLOYMENT: ("fee_per_deployment",),
    Model.TIME: ("fee_per_time_unit", "time_unit"),
    Model.RESOURCES: (*RESOURCE_FEES, "resource_time_unit"),
    Model.RENTAL: ("fixed_rental_amount", *_CYCLE),
    Model.PERIODIC: ("fee_per_time_unit", "time_unit", *_CYCLE),
}


class Payment(Message):
    """The payment model with its fees. A GB has 2^30 bytes, and a month has 30 days."""

    payment_model: Model
    pricing_currency: str = Field(pattern=f"^{CURRENCY_PATTERN}$", description="Such as EUR.")
    fees_per_allocation: Fee | None = None
    fee_per_deployment: Fee | None = None
    fee_per_time_unit: Fee | None = None
    time_unit: TimeUnit | None = None
    fee_per_cpu_core_per_time_unit: Fee | None = None
    fee_per_ram_gb_per_time_unit: Fee | None = None
    fee_per_disk_gb_per_time_unit: Fee | None = None
    fee_per_gpu_per_time_unit: Fee | None = None
    resource_time_unit: TimeUnit | None = None
    fixed_rental_amount: Fee | None = None
    payment_period: PaymentPeriod | None = None
    payment_period_count: int | None = Field(None, ge=1, le=1_000)

    @property
    def cycle_s(self) -> int:
        """The seconds from one payment to the next; 0 if the model has no period."""
        return SECONDS[self.payment_period] * (self.payment_period_count or 1) if self.payment_period else 0

    def get_fee(self, field_name: str) -> Decimal:
        """Return a fee; one that is left out is 0."""
        return Decimal(getattr(self, field_name) or 0)

    @property
    def words(self) -> str:
        """The price for people, such as `0.50 EUR for each hour of a service or task`."""
        unit, times = self.pricing_currency, self.payment_period_count or 1
        period, times = (
            ("day", 30 * times) if self.payment_period == "month" else (self.payment_period or "", times)
        )
        cycle = period if times == 1 else format_count(times, period)
        match self.payment_model:
            case Model.ALLOCATION:
                return f"{self.fees_per_allocation} {unit} for each service or task"
            case Model.DEPLOYMENT:
                return f"{self.fee_per_deployment} {unit} for each deployment"
            case Model.TIME:
                return f"{self.fee_per_time_unit} {unit} for each {self.time_unit} of a service or task"
            case Model.RESOURCES:
                named = ((getattr(self, name), word) for name, word in RESOURCE_FEES.items())
                fees = ", ".join(f"{fee} {unit} per {word}" for fee, word in named if fee)
                return f"{fees}, each {self.resource_time_unit}"
            case Model.RENTAL:
                return f"{self.fixed_rental_amount} {unit} every {cycle}, whatever runs"
            case Model.PERIODIC:
                fee = f"{self.fee_per_time_unit} {unit} for each {self.time_unit} of a deployment"
                return f"{fee}, billed every {cycle}"

    def iter_problems(self) -> Iterator[Reason]:
        """Yield each member that the model needs and lacks, and each that belongs to another model."""
        model = self.payment_model
        present = {name for name in Payment.model_fields if getattr(self, name) is not None}
        hint = f"{model} has {', '.join(MODEL_FIELDS[model])}"
        optional = RESOURCE_FEES.keys() if present & RESOURCE_FEES.keys() else ()
        for name in MODEL_FIELDS[model]:
            if name not in present and name not in optional:
                yield Reason("contract", f"{model} needs {name}", f"payment_details.{name}", hint=hint)
        for name in sorted(present - {"payment_model", "pricing_currency", *MODEL_FIELDS[model]}):
            yield Reason(
                "contract", f"{name} has no effect with {model}", f"payment_details.{name}", hint=hint
            )


class Cpu(Message):
    """A number of cores."""

    cores: float = Field(ge=0.01, le=1e6)


class Size(Message):
    """A number of bytes."""

    size: int = Field(ge=1, lt=2**53)


class Room(Message):
    """The most that the work under a contract may hold at once. A resource that is left out has no limit."""

    cpu: Cpu | None = None
    ram: Size | None = None
    disk: Size | None = None
    gpus: int | None = Field(None, ge=0, le=1_000_000, description="The number of GPUs.")

    def _iter_limits(self) -> Iterator[tuple[str, int]]:
        if self.cpu:
            yield "cpu", round(self.cpu.cores * 100)
        yield from ((name, limit.size) for name, limit in (("ram", self.ram), ("disk", self.disk)) if limit)
        if self.gpus is not None:
            yield "gpus", self.gpus

    @property
    def words(self) -> str:
        """The limits for people."""
        return ", ".join(_format_amount(name, maximum) for name, maximum in self._iter_limits()) or "no limit"

    def describe_shortage(
        self, wanted: Iterable[Resources], held: Iterable[Resources], going: Iterable[Resources]
    ) -> str:
        """Return what does not fit beside the `held` resources; empty if all does.

        What is `going` gives way to the wanted resources. It may be as much again as the limit, and no more.
        """
        amounts = [_sum_amounts(parts) for parts in (wanted, held, going)]
        for name, maximum in self._iter_limits():
            more, used, leaving = (totals[name] for totals in amounts)
            free = max(0, maximum - used - max(0, leaving - maximum))
            if more > free:
                return (
                    f"it has {_format_amount(name, free)} left of {_format_amount(name, maximum)}, "
                    f"and this needs {_format_amount(name, more)}"
                )
        return ""


def _sum_amounts(parts: Iterable[Resources]) -> dict[str, int]:
    totals = {"cpu": 0, "ram": 0, "disk": 0, "gpus": 0}
    for resources in parts:
        for name, amount in zip(
            totals,
            (resources.cpu_centicores, resources.ram_bytes, resources.disk_bytes, len(resources.gpus)),
            strict=True,
        ):
            totals[name] += amount
    return totals


def _format_amount(name: str, amount: int) -> str:
    if name == "cpu":
        return format_cores(amount)
    if name == "gpus":
        return format_count(amount, "GPU")
    return f"{format_byte_size(amount)} of {'memory' if name == 'ram' else 'disk'}"


class Participants(Message):
    """The site that runs the work, and the site that pays for it."""

    provider: Did
    requestor: Did


class Duration(Message):
    """The first moment of a contract, and the first one after it."""

    start_date: Moment
    end_date: Moment


class Termination(Message):
    """Whether either site may end a contract early, and how long it goes on after that."""

    allowed: bool = True
    notice_period: int = Field(0, ge=0, le=NOTICE_MAX_S * NS, description="In nanoseconds.")

    @property
    def notice(self) -> timedelta:
        """The notice period, in whole seconds."""
        return timedelta(seconds=self.notice_period // NS)


class Terms(Message):
    """Everything that both sites sign."""

    participants: Participants
    resource_configuration: Room
    duration: Duration
    termination_option: Termination
    payment_details: Payment
    contract_terms: str = Field("", max_length=TERMS_MAX, pattern=TEXT, description="Free text.")
    proposed_by: Did
    proposed_at: Moment
    nonce: str = Field(pattern=r"^[0-9a-f]{32}$", description="Tells apart two contracts with equal terms.")

    def check(self) -> None:
        """Raise Refusal `invalid_contract` with every fault of the terms."""
        parties = self.participants.provider, self.participants.requestor
        reasons = list(self.payment_details.iter_problems())
        if parties[0] == parties[1] or self.proposed_by not in parties:
            reason = "a contract is between the site that proposes it and one other site"
            reasons.append(Reason("contract", reason, "participants"))
        if self.duration.end_date <= max(self.duration.start_date, self.proposed_at):
            reason = "a contract ends after its start, and in the future"
            reasons.append(Reason("contract", reason, "duration.end_date", hint="give a later end"))
        if reasons:
            first = reasons[0]
            raise Refusal(
                "invalid_contract", first.message, status=422, hint=first.hint, reasons=tuple(reasons)
            )
