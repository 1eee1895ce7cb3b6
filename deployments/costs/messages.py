"""Requests and responses about costs. Those of contracts have the field names of the original."""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from typing import Annotated, Any, Literal

from pydantic import AliasChoices, BeforeValidator, Field

from capabilities.rules.refusal import Reason
from deployments.costs.rules.amounts import CostSum
from deployments.costs.rules.contract import ContractState, SignedContract, Transition
from deployments.costs.rules.lines import LinesBy
from deployments.costs.rules.signed_documents import REFERENCE_MAX, TEXT, Moment, Signature
from deployments.costs.rules.statement import SignedStatement, StatementState
from deployments.costs.rules.terms import TERMS_MAX, Cpu, Model, Payment, Room, Termination, Terms
from node.actors.rules.message import Message
from node.profile.rules.money import Money

# The original writes a DID as an object.
Party = Annotated[
    str,
    Field(max_length=160, pattern=TEXT),
    BeforeValidator(lambda value: value.get("uri", value) if isinstance(value, Mapping) else value),
]
Text = Annotated[str, Field(max_length=200, pattern=TEXT)]
NO_EFFECT = "It has no effect here, so any value is refused."


class Paged(Message):
    """A part of a list."""

    offset: int = Field(0, alias="Offset", ge=0, le=1_000_000)
    limit: int = Field(100, alias="Limit", ge=1, le=10_000)


class MoneyAmount(Message):
    """Money in one currency."""

    amount: str
    currency: str

    @classmethod
    def from_amounts(cls, money: Iterable[Money]) -> list[MoneyAmount]:
        """Return these amounts."""
        return [cls(**amount.document()) for amount in money]


class Figures(Message):
    """The seconds that instances have run, and the money in each currency."""

    seconds: int = Field(alias="Seconds")
    amounts: list[MoneyAmount] = Field(alias="Amounts")

    @classmethod
    def from_rounded_sum(cls, cost: CostSum) -> Figures:
        """Return a total."""
        return cls(seconds=cost.seconds, amounts=MoneyAmount.from_amounts(cost.rounded))


class CostsRequest(Paged):
    """A month, and what a line stands for."""

    month: Text = Field("", alias="Month", description="Such as 2026-03, in UTC; empty: this month.")
    site: Text = Field("", alias="Site", description="Name or DID of another site; empty: all.")
    by: LinesBy = Field(LinesBy.PERSON, alias="By")


class SiteCosts(Message):
    """The month with one other site. Signed statements count for their periods, and the meter for the rest."""

    did: str = Field(alias="DID")
    name: str = Field(alias="Name")
    given: Figures = Field(alias="Given")
    taken: Figures = Field(alias="Taken")
    balance: list[MoneyAmount] = Field(alias="Balance", description="Given less taken, before any payment.")
    signed: bool = Field(alias="Signed", description="All of it is in signed statements.")


class CostLine(Figures):
    """The part of one person, team, deployment or machine, by this site's meter, with eight decimals."""

    site: str = Field(alias="Site", description="The name of the other site.")
    given: bool = Field(alias="Given", description="This site has run it.")
    id: str = Field(alias="ID", description="Empty for what belongs to none, such as rent.")
    name: str = Field(alias="Name")


class CostsResponse(Message):
    """The costs of a month, the largest lines first."""

    month: str = Field(alias="Month")
    whole: bool = Field(alias="Whole", description="False: only those of the caller and of their teams.")
    sites: list[SiteCosts] = Field(alias="Sites")
    lines: list[CostLine] = Field(alias="Lines")
    total: int = Field(alias="Total", description="Number of lines without the limit.")


class NamesRequest(Message):
    """Whether a provider is told who of this site's people deploys."""

    site: Text = Field(alias="Site", description="Name or DID.")
    tell: bool = Field(alias="Tell")


class BudgetRequest(Message):
    """The budget of a person or of a team."""

    holder: Text = Field(alias="For", description="The name of a person, or ORGANISATION/TEAM.")
    limit: Text = Field(
        alias="Amount", description="For a month, such as `200 EUR`; empty removes their budgets."
    )


class BudgetUse(Message):
    """A budget, and what has been spent of it this month."""

    holder: str = Field(alias="For")
    team: bool = Field(alias="Team")
    limit: MoneyAmount = Field(alias="Amount")
    spent: MoneyAmount = Field(alias="Spent")
    percent: int = Field(alias="Percent")


class BudgetList(Message):
    """The budgets that the caller may see."""

    budgets: list[BudgetUse] = Field(alias="Budgets")


class StatementListRequest(Paged):
    """The statements with one site, or with all."""

    site: Text = Field("", alias="Site", description="Name or DID; empty: all sites.")


class StatementRequest(Message):
    """One statement."""

    id: Text = Field(alias="ID", description="Its id, or the beginning of it.")


class PaidRequest(StatementRequest):
    """A statement that is paid."""

    reference: str = Field(
        alias="Reference",
        min_length=1,
        max_length=REFERENCE_MAX,
        pattern=TEXT,
        description="Such as the number of a transfer. It is kept as text, and nobody checks it.",
    )


class CloseRequest(Message):
    """The site for which this one has run work."""

    site: Text = Field(alias="Site", description="Name or DID.")


class StatementInfo(Message):
    """A statement. Only the response about a single one has its document."""

    id: str = Field(alias="ID")
    site: str = Field(alias="Site", description="The name of the other site.")
    given: bool = Field(alias="Given", description="This site is the provider.")
    start: datetime = Field(alias="Start")
    end: datetime = Field(alias="End")
    standing: StatementState = Field(alias="State")
    due: Figures = Field(alias="Due")
    differences: int = Field(alias="Differences", description="Number of lines on which the sites disagree.")
    trouble: str = Field(alias="Trouble", description="Why this site's copy has not arrived at the other.")
    document: SignedStatement | None = Field(None, alias="Document")


class StatementList(Message):
    """Statements, the newest first."""

    statements: list[StatementInfo] = Field(alias="Statements")
    total: int = Field(alias="Total")


class StatementCopy(Message):
    """The copy of the other party."""

    statement: SignedStatement = Field(alias="Statement")


class ContractCopy(Message):
    """The copy of the other party."""

    contract: SignedContract = Field(alias="Contract")


class AskedPayment(Payment):
    """The payment model with its fees. A GB has 2^30 bytes, and a month has 30 days."""

    payment_type: Text = Field("fiat", description="Only `fiat`: no money moves here.")
    addresses: list[Any] = Field(default_factory=list, description=NO_EFFECT)
    orchestration_fee: dict[str, Any] = Field(default_factory=dict, description=NO_EFFECT)

    def to_terms(self) -> Payment:
        """Return what is signed, with the original's defaults for a period."""
        values = {name: getattr(self, name) for name in Payment.model_fields}
        if self.payment_model in (Model.RENTAL, Model.PERIODIC):
            values["payment_period"] = self.payment_period or "hour"
            values["payment_period_count"] = self.payment_period_count or 1
        return Payment(**values)


class AskedParticipants(Message):
    """The sites, by name or DID. The one that is left out is this site."""

    provider: Party = ""
    requestor: Party = ""


class AskedDuration(Message):
    """The time of a contract. Without a start, it begins when both sites have signed."""

    start_date: Moment | None = None
    end_date: Moment


class AskedCpu(Cpu):
    """A number of cores."""

    clock_speed: float = Field(0, ge=0, description=NO_EFFECT)


class AskedRoom(Room):
    """The most that the work under a contract may hold at once. A resource that is left out has no limit."""

    cpu: AskedCpu | None = None

    def to_terms(self) -> Room:
        """Return what is signed."""
        return Room(**dict(self) | {"cpu": self.cpu and Cpu(cores=self.cpu.cores)})


class ContractRequest(Message):
    """The terms that this site proposes. The original's `contract_participants` stands for `participants`."""

    participants: AskedParticipants = Field(
        validation_alias=AliasChoices("participants", "contract_participants")
    )
    duration: AskedDuration
    payment_details: AskedPayment
    resource_configuration: AskedRoom = Field(default_factory=AskedRoom)
    termination_option: Termination = Field(default_factory=Termination)
    contract_terms: str = Field("", max_length=TERMS_MAX, pattern=TEXT, description="Free text.")
    solution_enabler_did: Party = Field("", description="Only one of the two sites.")
    payment_validator_did: Party = Field("", description="Only one of the two sites.")
    penalties: list[Any] = Field(default_factory=list, description=NO_EFFECT)
    disable_billing: bool = Field(False, description=NO_EFFECT)
    metadata: dict[str, Any] = Field(default_factory=dict, description=NO_EFFECT)

    def iter_unsupported_fields(self, parties: Iterable[str]) -> Iterator[Reason]:
        """Yield each field of the original that would have no effect."""
        payment, allowed = self.payment_details, ("", *parties)
        cpu = self.resource_configuration.cpu
        features = {
            "resource_configuration.cpu.clock_speed": (cpu and cpu.clock_speed, "a speed of the processor"),
            "solution_enabler_did": (self.solution_enabler_did not in allowed, "a third party as host"),
            "payment_validator_did": (
                self.payment_validator_did not in allowed,
                "a third party as validator",
            ),
            "penalties": (self.penalties, "a penalty"),
            "disable_billing": (self.disable_billing, "a contract without billing"),
            "payment_details.payment_type": (payment.payment_type != "fiat", "a payment on a blockchain"),
            "payment_details.addresses": (payment.addresses, "a payment on a blockchain"),
            "payment_details.orchestration_fee": (payment.orchestration_fee, "a fee for a third party"),
        } | {
            f"metadata.{name[:60]}": (
                True,
                "a chain of contracts" if name == "contract_chain_role" else "metadata",
            )
            for name in self.metadata
        }
        for path, (is_set, description) in features.items():
            if is_set:
                yield Reason("contract", f"{path}: {description} is not supported", path, hint="leave it out")


class ContractNamed(Message):
    """One contract."""

    contract_did: Party = Field(description="Its DID, or the beginning of its id.")


class ContractListRequest(Paged):
    """The contracts in which this site has one role, or all."""

    role: Literal["", "provider", "requestor"] = ""


class ContractInfo(Terms):
    """A contract with its terms and its state."""

    contract_did: str
    current_state: ContractState
    transitions: list[Transition]
    signatures: list[Signature]
    termination_started: datetime | None = Field(None, description="When a site has given notice.")
    settled: bool
    role: Literal["provider", "requestor"] = Field(description="That of this site.")
    site: str = Field(description="The name of the other site.")
    awaits_us: bool = Field(description="The other site has proposed it, and this one may accept.")
    ends_at: datetime = Field(description="Its end, which a notice brings forward.")
    price: str = Field(description="The payment details in words.")
    resources: str = Field(description="The resource configuration in words.")
    trouble: str = Field(description="Why this site's copy has not arrived at the other.")


class ContractList(Message):
    """Contracts, the newest first."""

    contracts: list[ContractInfo]
    total: int = Field(alias="Total")


class ContractParties(Message):
    """The DIDs of a contract's sites."""

    ok: bool = True
    error: str = ""
    provider: str
    requestor: str
