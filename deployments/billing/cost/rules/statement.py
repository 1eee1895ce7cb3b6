"""A signed statement: what the meters of two sites have counted in a period, and what is due by the rule.

The rule: in each line the smaller amount counts. The provider sends its lines, the requestor adds its own readings and
signs, and the provider signs the same bytes.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from enum import StrEnum
from typing import Annotated, ClassVar, Final, NamedTuple

from pydantic import Field

from deployments.billing.cost.rules.amounts import CENT, EXACT, ChargeKind, Sum
from deployments.billing.cost.rules.papers import TEXT, Deed, Did, Moment, Paper, canonical
from deployments.billing.cost.rules.spans import Span, month_of, second
from node.actors.rules.message import Message
from node.capability.rules.money import CURRENCY_PATTERN, Money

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


class Key(NamedTuple):
    """The columns by which both sites know a line. `subject` is the id of a deployment or the name of a volume."""

    kind: ChargeKind
    contract: str
    currency: str
    person: str = ""
    machine: str = ""
    subject: str = ""

    def within(self, grouping: Grouping) -> Key:
        """Return the key of the line to which this one belongs."""
        if grouping is Grouping.SITE:
            return Key(self.kind, self.contract, self.currency)
        return self._replace(subject="") if grouping is Grouping.PERSON else self


class Counted(NamedTuple):
    """The sum of a meter for a key, with the names of its subject, person and machine."""

    key: Key
    seconds: int
    amount: Decimal
    names: tuple[str, str, str] = ("", "", "")


def folded(counted: Iterable[Counted], groupings: Sequence[Grouping]) -> tuple[Grouping, list[Counted]]:
    """Return the first grouping that has few enough lines, or else the last, with its lines."""
    found: dict[Grouping, dict[Key, Counted]] = {one: {} for one in groupings}
    for one in counted:
        for grouping, lines in list(found.items()):
            key = one.key.within(grouping)
            had = lines.get(key) or Counted(key, 0, Decimal(0))
            names = max(had.names, one.names)
            lines[key] = Counted(key, had.seconds + one.seconds, EXACT.add(had.amount, one.amount), names)
            if len(lines) > LINES_MAX and grouping is not groupings[-1]:
                del found[grouping]
    grouping, lines = next(iter(found.items()))
    return grouping, sorted(lines.values())


class Reading(Message):
    """The figures of one site's meter."""

    seconds: int = Field(0, ge=0, lt=2**53)
    amount: Amount = "0"

    @classmethod
    def of(cls, counted: Counted) -> Reading:
        """Return the reading of a sum."""
        return cls(seconds=counted.seconds, amount=f"{counted.amount:f}")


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
    def claimed(cls, counted: Counted) -> Line:
        """Return the line of a provider."""
        key = counted.key
        named = zip((key.subject, key.person, key.machine), counted.names, strict=True)
        name, person, machine = (text[:NAME_MAX] if known else "" for known, text in named)
        return cls(
            **key._asdict(), name=name, person_name=person, machine_name=machine, provider=Reading.of(counted)
        )

    @property
    def key(self) -> Key:
        """The columns by which both sites know it."""
        return Key(self.kind, self.contract, self.currency, self.person, self.machine, self.subject)

    @property
    def settled(self) -> Reading:
        """The reading that counts: the smaller one."""
        return min(self._readings, key=lambda one: (Decimal(one.amount), one.seconds))

    @property
    def differs(self) -> bool:
        """Whether the sites disagree. They look at volumes at different moments, so there only the money matters."""
        given, taken = self._readings
        gap = EXACT.subtract(Decimal(given.amount), Decimal(taken.amount)).copy_abs()
        return gap >= CENT if self.kind is ChargeKind.VOLUME else bool(gap) or given.seconds != taken.seconds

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
        return Span(second(self.start), second(self.end))

    @property
    def settled(self) -> Sum:
        """The sum of the readings that count."""
        found = Sum()
        for line in self.lines:
            one = line.settled
            found.add(
                one.seconds * (line.kind is ChargeKind.WORK), [Money(Decimal(one.amount), line.currency)]
            )
        return found

    @property
    def claim(self) -> Body:
        """The statement as the provider has sent it first."""
        lines = [one.model_copy(update={"requestor": None}) for one in self.lines if one.provider]
        return self.model_copy(update={"lines": lines, "totals": None})

    def checked(self, own: Mapping[Key, Counted]) -> Body:
        """Return a claim with the requestor's readings, and with what is due."""
        lines = [
            one.model_copy(update={"requestor": Reading.of(own[one.key])}) if one.key in own else one
            for one in self.lines
        ]
        # These lines add nothing to what is due. They name no person: the provider may not know that name.
        unclaimed = sorted(own.keys() - {one.key for one in self.lines})[:LINES_MAX]
        lines += [Line(**key._asdict(), requestor=Reading.of(own[key])) for key in unclaimed]
        body = self.model_copy(update={"lines": lines})
        return body.model_copy(update={"totals": body.due()})

    def due(self) -> list[Total]:
        """Return the totals by the rule."""
        return [Total(**one.document()) for one in self.settled.rounded]


def id_for(provider: str, requestor: str, period: Span) -> str:
    """Return the id of the statement of a period, which is the same at both sites."""
    return hashlib.sha256(f"{provider} {requestor} {period.start} {period.end}".encode()).hexdigest()[:16]


class SignedStatement(Paper):
    """The copy of a statement that a site keeps, and the content of its file."""

    noun: ClassVar[str] = "statement"

    digest: Id = Field(description="SHA-256 of the body.")
    statement: Body

    @classmethod
    def of(cls, body: Body) -> SignedStatement:
        """Return a copy that nobody has signed yet."""
        return cls(digest=hashlib.sha256(canonical(body)).hexdigest(), statement=body)

    @property
    def body(self) -> Body:
        return self.statement

    @property
    def parties(self) -> tuple[str, str]:
        return self.statement.provider, self.statement.requestor

    @property
    def id(self) -> str:
        """The id by which people know it."""
        return id_for(*self.parties, self.statement.period)

    @property
    def standing(self) -> StatementState:
        """How far it has come. It is paid when both sites say so."""
        if not self.complete:
            return StatementState.UNSIGNED
        if not any(Decimal(one.amount) for one in self.statement.totals or ()):
            return StatementState.NOTHING_DUE
        saying = {one.initiated_by for one in self.acts}
        return (StatementState.UNPAID, StatementState.MARKED, StatementState.PAID)[len(saying)]

    def verify(self) -> None:
        """Raise Refusal unless the parties have signed all that the copy says, and its totals follow from its lines."""
        body, period = self.statement, self.statement.period
        if self.digest != self.of(body).digest:
            raise self.refusal("altered", "its content is not that of its digest")
        self.check_signatures()
        first = body.provider if body.totals is None else body.requestor
        if body.provider == body.requestor or first not in self.signers:
            raise self.refusal("forged", f"it lacks the signature of {first}")
        if not period.start < period.end <= month_of(period.start).end:
            raise self.refusal("forged", "its period does not lie within one month")
        if len({one.key for one in body.lines}) < len(body.lines):
            raise self.refusal("forged", "it has a line twice")
        if body.totals is None and (body != body.claim or self.complete or len(body.lines) > LINES_MAX):
            raise self.refusal("forged", "it is neither the provider's claim nor a whole statement")
        if body.totals is not None and body.totals != body.due():
            raise self.refusal("altered", "its totals do not follow from its lines")
        deeds = {one.deed for one in self.acts}
        if deeds and (not self.complete or Deed.PAY not in deeds or deeds - {Deed.PAY, Deed.CONFIRM}):
            raise self.refusal("forged", "its acts are not a payment and its confirmation")
