"""A signed statement: what the meters of two sites have counted in a period, and what is due by the rule.

The rule: in each line the smaller amount counts. The provider sends its lines, the requestor adds its own readings and
signs, and the provider signs the same bytes.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from enum import StrEnum
from typing import Annotated, ClassVar, Final, NamedTuple

from pydantic import Field

from deployments.costs.rules.amounts import CENT, EXACT, ChargeKind, CostSum
from deployments.costs.rules.signed_documents import (
    TEXT,
    Deed,
    Did,
    Moment,
    SignedDocument,
    to_canonical_bytes,
)
from deployments.costs.rules.spans import Span, compute_month_span, to_epoch_second
from node.actors.rules.message import Message
from node.profile.rules.money import CURRENCY_PATTERN, Money

# The lines of both sites have to fit into one message.
LINES_MAX: Final = 500
NAME_MAX: Final = 60

Name = Annotated[str, Field(max_length=NAME_MAX, pattern=TEXT)]
Id = Annotated[str, Field(max_length=160, pattern=r"^[!-~]*$")]
Currency = Annotated[str, Field(pattern=f"^({CURRENCY_PATTERN})?$")]
Amount = Annotated[str, Field(pattern=r"^[0-9]{1,50}(\.[0-9]{1,8})?$")]


class Grouping(StrEnum):
    """The thing that has a line of its own. A statement takes the first one with which it has few enough lines."""

    DEPLOYMENT = "deployment"
    PERSON = "person"
    SITE = "site"


class StatementState(StrEnum):
    """How far a statement has come."""

    DUE = "due"  # the provider has yet to draw it up
    UNSIGNED = "unsigned"  # one site has signed
    UNPAID = "unpaid"
    MARKED = "marked"  # one site says that it is paid
    PAID = "paid"
    NOTHING_DUE = "nothing_due"


SIGNED: Final = (
    StatementState.UNPAID,
    StatementState.MARKED,
    StatementState.PAID,
    StatementState.NOTHING_DUE,
)


class StatementLineKey(NamedTuple):
    """The columns by which both sites know a line. `subject` is the id of a deployment or the name of a volume."""

    kind: ChargeKind
    contract: str
    currency: str
    person: str = ""
    machine: str = ""
    subject: str = ""

    def coarsen(self, grouping: Grouping) -> StatementLineKey:
        """Return the key of the line to which this one belongs."""
        if grouping is Grouping.SITE:
            return StatementLineKey(self.kind, self.contract, self.currency)
        return self._replace(subject="") if grouping is Grouping.PERSON else self


class MeterSum(NamedTuple):
    """The sum of a meter for a key, with the names of its subject, person and machine."""

    key: StatementLineKey
    seconds: int
    amount: Decimal
    names: tuple[str, str, str] = ("", "", "")


def group_meter_sums(
    meter_sums: Iterable[MeterSum], groupings: Sequence[Grouping]
) -> tuple[Grouping, list[MeterSum]]:
    """Return the first grouping that has few enough lines, or else the last, with its lines."""
    lines_by_grouping: dict[Grouping, dict[StatementLineKey, MeterSum]] = {
        candidate: {} for candidate in groupings
    }
    for meter_sum in meter_sums:
        for grouping, lines in list(lines_by_grouping.items()):
            key = meter_sum.key.coarsen(grouping)
            previous = lines.get(key) or MeterSum(key, 0, Decimal(0))
            names = max(previous.names, meter_sum.names)
            lines[key] = MeterSum(
                key, previous.seconds + meter_sum.seconds, EXACT.add(previous.amount, meter_sum.amount), names
            )
            if len(lines) > LINES_MAX and grouping is not groupings[-1]:
                del lines_by_grouping[grouping]
    grouping, lines = next(iter(lines_by_grouping.items()))
    return grouping, sorted(lines.values())


class Reading(Message):
    """The figures of one site's meter."""

    seconds: int = Field(0, ge=0, lt=2**53)
    amount: Amount = "0"

    @classmethod
    def from_meter_sum(cls, meter_sum: MeterSum) -> Reading:
        """Return the reading of a sum."""
        return cls(seconds=meter_sum.seconds, amount=f"{meter_sum.amount:f}")


class Line(Message):
    """One line, with the readings of both sites. A site that has counted nothing for it has none."""

    kind: ChargeKind
    contract: Id = ""
    currency: Currency = ""
    person: Id = Field("", description="The key of the person at the provider.")
    machine: Id = Field("", description="The peer id of the node.")
    subject: Id = Field("", description="The id of the deployment, or the name of the volume.")
    name: Name = ""
    person_name: Name = Field("", description="Empty unless the requestor has told it.")
    machine_name: Name = ""
    provider: Reading | None = None
    requestor: Reading | None = None

    @classmethod
    def from_provider_sum(cls, meter_sum: MeterSum) -> Line:
        """Return the line of a provider."""
        key = meter_sum.key
        named = zip((key.subject, key.person, key.machine), meter_sum.names, strict=True)
        name, person, machine = (text[:NAME_MAX] if identifier else "" for identifier, text in named)
        return cls(
            **key._asdict(),
            name=name,
            person_name=person,
            machine_name=machine,
            provider=Reading.from_meter_sum(meter_sum),
        )

    @property
    def key(self) -> StatementLineKey:
        """The columns by which both sites know it."""
        return StatementLineKey(
            self.kind, self.contract, self.currency, self.person, self.machine, self.subject
        )

    @property
    def settled(self) -> Reading:
        """The reading that counts: the smaller one."""
        return min(self._readings, key=lambda reading: (Decimal(reading.amount), reading.seconds))

    @property
    def differs(self) -> bool:
        """Whether the sites disagree. They look at volumes at different moments, so there only the money matters."""
        provider, requestor = self._readings
        gap = EXACT.subtract(Decimal(provider.amount), Decimal(requestor.amount)).copy_abs()
        return (
            gap >= CENT
            if self.kind is ChargeKind.VOLUME
            else bool(gap) or provider.seconds != requestor.seconds
        )

    @property
    def _readings(self) -> tuple[Reading, Reading]:
        return self.provider or Reading(), self.requestor or Reading()


class Total(Message):
    """The money that is due in one currency, to the cent."""

    amount: Amount
    currency: Currency


class Body(Message):
    """Everything that both sites sign. `totals` is missing until the requestor has added its readings."""

    provider: Did
    provider_name: Name = ""
    requestor: Did
    requestor_name: Name = ""
    start: Moment
    end: Moment
    grouping: Grouping
    lines: list[Line] = Field(max_length=2 * LINES_MAX)
    totals: list[Total] | None = Field(None, max_length=LINES_MAX)

    @property
    def period(self) -> Span:
        """The seconds that it covers."""
        return Span(to_epoch_second(self.start), to_epoch_second(self.end))

    @property
    def settled(self) -> CostSum:
        """The sum of the readings that count."""
        cost = CostSum()
        for line in self.lines:
            reading = line.settled
            cost.add(
                reading.seconds * (line.kind is ChargeKind.WORK),
                [Money(Decimal(reading.amount), line.currency)],
            )
        return cost

    @property
    def claim(self) -> Body:
        """The statement as the provider has sent it first."""
        lines = [line.model_copy(update={"requestor": None}) for line in self.lines if line.provider]
        return self.model_copy(update={"lines": lines, "totals": None})

    def with_requestor_readings(self, own: Mapping[StatementLineKey, MeterSum]) -> Body:
        """Return a claim with the requestor's readings, and with what is due."""
        lines = [
            line.model_copy(update={"requestor": Reading.from_meter_sum(own[line.key])})
            if line.key in own
            else line
            for line in self.lines
        ]
        # These lines add nothing to what is due. They name no person: the provider may not know that name.
        unclaimed = sorted(own.keys() - {line.key for line in self.lines})[:LINES_MAX]
        lines += [Line(**key._asdict(), requestor=Reading.from_meter_sum(own[key])) for key in unclaimed]
        body = self.model_copy(update={"lines": lines})
        return body.model_copy(update={"totals": body.due()})

    def due(self) -> list[Total]:
        """Return the totals by the rule."""
        return [Total(**money.document()) for money in self.settled.rounded]


def derive_statement_id(provider: str, requestor: str, period: Span) -> str:
    """Return the id of the statement of a period, which is the same at both sites."""
    return hashlib.sha256(f"{provider} {requestor} {period.start} {period.end}".encode()).hexdigest()[:16]


class SignedStatement(SignedDocument):
    """The copy of a statement that a site keeps, and the content of its file."""

    noun: ClassVar[str] = "statement"

    digest: Id = Field(description="SHA-256 of the body.")
    statement: Body

    @classmethod
    def from_body(cls, body: Body) -> SignedStatement:
        """Return a copy that nobody has signed yet."""
        return cls(digest=hashlib.sha256(to_canonical_bytes(body)).hexdigest(), statement=body)

    @property
    def body(self) -> Body:
        return self.statement

    @property
    def parties(self) -> tuple[str, str]:
        return self.statement.provider, self.statement.requestor

    @property
    def id(self) -> str:
        """The id by which people know it."""
        return derive_statement_id(*self.parties, self.statement.period)

    @property
    def standing(self) -> StatementState:
        """How far it has come. It is paid when both sites say so."""
        if not self.is_fully_signed:
            return StatementState.UNSIGNED
        if not any(Decimal(total.amount) for total in self.statement.totals or ()):
            return StatementState.NOTHING_DUE
        confirming_sites = {act.initiated_by for act in self.acts}
        return (StatementState.UNPAID, StatementState.MARKED, StatementState.PAID)[len(confirming_sites)]

    def verify(self) -> None:
        """Raise Refusal unless the parties have signed all that the copy says, and its totals follow from its lines."""
        body, period = self.statement, self.statement.period
        if self.digest != self.from_body(body).digest:
            raise self.build_refusal("altered", "its content is not that of its digest")
        self.verify_signatures()
        first = body.provider if body.totals is None else body.requestor
        if body.provider == body.requestor or first not in self.signers:
            raise self.build_refusal("forged", f"it lacks the signature of {first}")
        if not period.start < period.end <= compute_month_span(period.start).end:
            raise self.build_refusal("forged", "its period does not lie within one month")
        if len({line.key for line in body.lines}) < len(body.lines):
            raise self.build_refusal("forged", "it has a line twice")
        if body.totals is None and (
            body != body.claim or self.is_fully_signed or len(body.lines) > LINES_MAX
        ):
            raise self.build_refusal("forged", "it is neither the provider's claim nor a whole statement")
        if body.totals is not None and body.totals != body.due():
            raise self.build_refusal("altered", "its totals do not follow from its lines")
        deeds = {act.deed for act in self.acts}
        if deeds and (not self.is_fully_signed or Deed.PAY not in deeds or deeds - {Deed.PAY, Deed.CONFIRM}):
            raise self.build_refusal("forged", "its acts are not a payment and its confirmation")
